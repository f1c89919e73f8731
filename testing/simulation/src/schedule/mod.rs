//! The schedule: all inputs of a run, as data.
//!
//! A seed could drive a run directly, but then nobody could read a failing run or make it smaller. So the
//! seed first draws a [`Schedule`], and the run is a function of that. A schedule has four parts:
//!
//! - [`Knobs`]: sizes, times and rates, such as the number of participants.
//! - [`Work`]: the request of one initiator, and when it starts.
//! - [`Fault`]: a crash, a cut link or a clock jump, and when it happens.
//! - [`Fates`]: which messages are lost, duplicated, replayed or delayed.
//!
//! `draw` makes a schedule from a seed, and `text` converts it to a script and back.

mod draw;
mod fate;
mod fault;
mod knobs;
mod text;
mod work;

pub(crate) use draw::draw;
pub(crate) use fate::{Fate, Fates, MessageKey};
pub(crate) use fault::{Fault, FaultKind};
pub(crate) use knobs::Knobs;
pub(crate) use text::moves_line;
pub(crate) use work::{Move, RequestKind, Work};

/// Microseconds since the start of the run.
pub(crate) type Time = u64;

/// One millisecond.
pub(crate) const MS: Time = 1000;

/// All inputs of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Schedule {
    /// The seed of draws during the run, mostly of delays.
    pub(crate) seed: u64,
    pub(crate) knobs: Knobs,
    pub(crate) works: Vec<Work>,
    pub(crate) faults: Vec<Fault>,
    /// Which messages are lost, duplicated, replayed or delayed.
    pub(crate) fates: Fates,
}
