//! R8: cluster time runs at most slightly faster than real time, regardless of the wall clocks.

use unanimo_core::Timestamp;
use unanimo_core::table::Command;

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::schedule::Time;

/// Tolerance for rounding, in milliseconds.
pub(crate) const SLACK_MS: u64 = 100;
/// The maximum clock drift is the elapsed time divided by this.
pub(crate) const DRIFT: u64 = 100;
/// While it catches up, cluster time gains on real time by at most the elapsed time divided by this.
pub(crate) const CATCH_UP_DIVISOR: u64 = 64;

#[derive(Debug, Default)]
pub(crate) struct ClusterTimeRate {
    /// The first recorded time, and when a leader read it.
    first: Option<(Timestamp, Time)>,
    /// Times that leaders read before any was recorded.
    read: Vec<(Timestamp, Time)>,
}

impl Invariant for ClusterTimeRate {
    const NAME: &'static str = "R8 no correctness from clocks";

    fn observe(&mut self, _: &History, event: &Event<'_>, now: Time) -> Verdict {
        if let Event::TimeRead { time, is_first: true } = event {
            self.read.push((*time, now));
        }
        let Event::Applied {
            entry, first: true, ..
        } = event
        else {
            return Ok(());
        };
        let Some(Command::Advance(horizon)) = &entry.command else {
            return Ok(());
        };
        let read = self.read.iter().find(|(time, _)| *time == horizon.time);
        let read = read.copied().unwrap_or((horizon.time, now));
        let (began, at) = *self.first.get_or_insert(read);
        let passed_ms = (now - at) / 1000;
        let gained_ms = horizon.time.since(began).as_millis() as u64;
        if gained_ms <= passed_ms + passed_ms / CATCH_UP_DIVISOR + passed_ms / DRIFT + SLACK_MS {
            Ok(())
        } else {
            Err(format!(
                "cluster time ran too fast: it advanced by {gained_ms} ms in {passed_ms} ms"
            ))
        }
    }
}
