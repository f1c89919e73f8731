//! The schedule of a run as data: sizes and times, the requests of initiators, and the faults. A run is a
//! function of its schedule.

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
