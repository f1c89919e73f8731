//! The branches of a participant in its database: what reservations and XA have in common.

mod batch_admission;
pub(crate) mod branches;
pub(crate) mod closing;
pub(crate) mod confirm_priority;
pub(crate) mod confirm_queue;
pub(crate) mod database;
mod kill;
