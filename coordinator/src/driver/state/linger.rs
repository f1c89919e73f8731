//! How long a command may wait to share an entry of Raft's log.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

/// A decision lingers for the duration of its voting phase divided by this.
const DIVISOR: u32 = 8;
/// Decisions linger only with this many transactions in flight. With fewer, another decision would seldom arrive in time; with more,
/// entries are large anyway.
const IN_FLIGHT: Range<usize> = DIVISOR as usize..128;
/// Bounds of a decision's linger, which the proposer may extend once. The minimum is the resolution of timers.
const TIMEOUT: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_millis(5);

/// How long a command may linger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::driver) enum Linger {
    /// The command flushes the batch.
    Never,
    /// No initiator waits for the command's effect.
    Lazy(Duration),
    /// The members hold their locks meanwhile. If a decision lingers alone, these locks probably block the other transactions, so the
    /// proposer backs off.
    Decision(Duration),
}

impl Linger {
    /// The linger of a decision. It does not linger if no other transaction is voting, because no further decision can arrive.
    pub(in crate::driver) fn of_decision(votes_took: Duration, in_flight: usize, voting: usize) -> Self {
        let timeout = votes_took / DIVISOR;
        if !IN_FLIGHT.contains(&in_flight) || voting == 0 || timeout < *TIMEOUT.start() {
            return Self::Never;
        }
        Self::Decision(timeout.min(*TIMEOUT.end()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_lingers_only_if_batching_is_likely() {
        let lingers = |micros| Linger::Decision(Duration::from_micros(micros));
        for (votes_took_ms, in_flight, voting, expected) in [
            (12, 1, 1, Linger::Never),
            (12, 7, 7, Linger::Never),
            (7, 100, 100, Linger::Never),
            (16, 127, 127, lingers(2000)),
            (16, 128, 128, Linger::Never),
            (12, 8, 1, lingers(1500)),
            (12, 8, 0, Linger::Never),
            (5000, 8, 7, lingers(5000)),
        ] {
            let linger = Linger::of_decision(Duration::from_millis(votes_took_ms), in_flight, voting);
            assert_eq!(linger, expected, "{votes_took_ms} ms, {in_flight}, {voting}");
        }
    }
}
