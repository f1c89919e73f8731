//! Calls to the coordinators. Mostly they call the participant; it calls them for three reasons.
//!
//! A process *registers* its address and the position of its journal. The cluster compares that position with
//! the highest one that it has seen, and so detects a start from an old copy of the data, which may lack
//! promises (R11). [`Registrar`] does this for a data folder, and [`SharedRegistrar`] for a shared journal.
//!
//! A branch that has voted Yes may never get its Commit or Abort, as when the leader dies. It must not decide
//! by itself, so [`Inquirer`] asks until the cluster answers (R5).
//!
//! Only the leader can see a deadlock that spans participants, so [`WaitReporter`] tells it who waits for
//! whose locks.

mod inquiry;
mod registration;
mod shared_registrar;
mod wait_reporter;

pub(crate) use inquiry::Inquirer;
pub(crate) use registration::Registrar;
pub(crate) use shared_registrar::SharedRegistrar;
pub(crate) use wait_reporter::WaitReporter;
