//! Executes one run.

use std::rc::Rc;

use crate::counters::{Counters, FaultCounter, Sometimes};
use crate::observer::{BrokenInvariant, Hash, Transcript};
use crate::schedule::{Fate, MessageKey, Schedule};
use crate::world::World;

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) broken: Option<BrokenInvariant>,
    pub(crate) counters: Counters<Sometimes>,
    pub(crate) faults: Counters<FaultCounter>,
    pub(crate) simulated_us: u64,
    /// Number of decided transactions.
    pub(crate) transactions: u64,
    pub(crate) events: u64,
    pub(crate) fates: Vec<(MessageKey, Fate)>,
    pub(crate) transcript: String,
    pub(crate) hash: u64,
}

/// How a run records its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TranscriptFormat {
    Nothing,
    Hash,
    Text,
}

pub(crate) fn run(schedule: &Rc<Schedule>, format: TranscriptFormat) -> Outcome {
    let transcript = match format {
        TranscriptFormat::Nothing => Transcript::Nothing,
        TranscriptFormat::Hash => Transcript::Hash(Hash::default()),
        TranscriptFormat::Text => Transcript::Text(String::new()),
    };
    let mut world = World::new(Rc::clone(schedule), transcript);
    world.run();
    let (transcript, hash) = match std::mem::replace(&mut world.observer.transcript, Transcript::Nothing) {
        Transcript::Nothing => (String::new(), 0),
        Transcript::Hash(hash) => (String::new(), hash.0),
        Transcript::Text(text) => (text, 0),
    };
    Outcome {
        broken: world.observer.broken,
        counters: world.observer.counters,
        faults: world.observer.faults,
        simulated_us: world.now,
        transactions: world.observer.history.decided.len() as u64,
        events: world.events,
        fates: world.fates,
        transcript,
        hash,
    }
}
