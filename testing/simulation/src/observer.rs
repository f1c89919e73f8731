//! Observes all events: checks the invariants, updates the counters, and writes the transcript if requested.

use std::fmt::{self, Write as _};

use unanimo_core::TransactionId;

use crate::counters::{Counters, FaultCounter, Sometimes};
use crate::event::{Event, Names};
use crate::invariants::{History, Invariants};
use crate::node::Node;
use crate::schedule::Time;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenInvariant {
    /// The name of the invariant that does not hold.
    pub invariant: &'static str,
    /// A description of the violation.
    pub what: String,
    /// The event, as in the transcript.
    pub event: String,
    /// Microseconds since the start of the run.
    pub at_us: u64,
}

/// The recorded form of the events.
#[derive(Debug)]
pub(crate) enum Transcript {
    Nothing,
    /// A hash of all lines.
    Hash(Hash),
    /// All lines.
    Text(String),
}

/// The 64-bit FNV hash, to compare transcripts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hash(pub(crate) u64);

impl Default for Hash {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl fmt::Write for Hash {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for byte in text.bytes() {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct Observer {
    pub(crate) now: Time,
    pub(crate) names: Names,
    pub(crate) counters: Counters<Sometimes>,
    pub(crate) faults: Counters<FaultCounter>,
    pub(crate) history: History,
    pub(crate) transcript: Transcript,
    pub(crate) broken: Option<BrokenInvariant>,
    invariants: Invariants,
}

impl Observer {
    pub(crate) fn new(transcript: Transcript) -> Self {
        Self {
            now: 0,
            names: Names::default(),
            counters: Counters::default(),
            faults: Counters::default(),
            history: History::default(),
            transcript,
            broken: None,
            invariants: Invariants::default(),
        }
    }

    pub(crate) fn record_event(&mut self, event: &Event<'_>) {
        if self.broken.is_some() {
            return;
        }
        self.write(event);
        if let Some(shown) = self.history.coverage_of(event) {
            self.counters.count(shown);
        }
        if matches!(event, Event::Crashed { journal_tail: Some(journal_tail), .. } if journal_tail.lost > 0) {
            self.faults.count(FaultCounter::CrashesThatLostRecords);
        }
        self.history.add(event, self.now);
        if let Some((invariant, what)) = self.invariants.observe(&self.history, event, self.now) {
            let event = event.line(&self.names).to_string();
            self.broken = Some(BrokenInvariant {
                invariant,
                what,
                event,
                at_us: self.now,
            });
            if let Transcript::Text(text) = &mut self.transcript {
                let broken = self.broken.as_ref().map(ToString::to_string);
                let _ = writeln!(text, "!!! {}", broken.unwrap_or_default());
            }
        }
    }

    pub(crate) fn alarm(&mut self, node: Node, transaction: TransactionId, what: &impl fmt::Display) {
        let what = what.to_string();
        self.record_event(&Event::Alarm {
            node,
            transaction,
            what,
        });
    }

    fn write(&mut self, event: &Event<'_>) {
        if matches!(self.transcript, Transcript::Nothing) || event.is_routine() {
            return;
        }
        let (line, now) = (event.line(&self.names), self.now);
        // Writing to a string or a hash does not fail.
        let _ = match &mut self.transcript {
            Transcript::Nothing => Ok(()),
            Transcript::Hash(hash) => writeln!(hash, "{now} {line}"),
            Transcript::Text(text) => {
                writeln!(text, "{:>8}.{:03} {line}", now / 1000, now % 1000)
            }
        };
    }

    pub(crate) fn sometimes(&mut self, what: Sometimes) {
        self.counters.count(what);
    }

    pub(crate) fn fault(&mut self, what: FaultCounter) {
        self.faults.count(what);
    }
}

impl fmt::Display for BrokenInvariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} is broken at {} ms by {:?}: {}",
            self.invariant,
            self.at_us / 1000,
            self.event,
            self.what
        )
    }
}
