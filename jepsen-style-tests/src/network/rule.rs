//! Disturbances of a link, and the counters that are their evidence.

use std::fmt;
use std::ops::{AddAssign, Sub};
use std::time::Duration;

/// The disturbance of a link. By default none: packets pass immediately and in order.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rule {
    /// Drops all packets.
    pub cut: bool,
    /// Alternates between dropping and passing all packets.
    pub flapping: Option<Flapping>,
    /// Minimum delay of each packet.
    pub delay: Duration,
    /// Maximum additional random delay. Preserves the order.
    pub jitter: Duration,
    /// Probability that a packet is lost, from 0 to 1.
    pub loss: f64,
    /// Probability that a packet is duplicated, from 0 to 1.
    pub duplication: f64,
    /// Holds some packets back, so that later ones overtake them.
    pub reordering: Option<Reordering>,
}

/// The phases of a flapping link. It starts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flapping {
    /// How long the link drops packets.
    pub down: Duration,
    /// How long the link passes packets.
    pub up: Duration,
}

/// Random reordering.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Reordering {
    /// Probability that a packet is held back, from 0 to 1.
    pub share: f64,
    /// How long a packet is held back.
    pub held: Duration,
}

impl Rule {
    /// A rule that drops all packets.
    pub fn cut() -> Self {
        Self {
            cut: true,
            ..Self::default()
        }
    }

    /// Whether packets are dropped once the rule has been in force for `after`.
    pub(super) fn is_down(&self, after: Duration) -> bool {
        let flaps_down = self.flapping.is_some_and(|Flapping { down, up }| {
            let cycle = (down + up).as_nanos().max(1);
            after.as_nanos() % cycle < down.as_nanos()
        });
        self.cut || flaps_down
    }

    /// The remaining downtime once the rule has been in force for `after`. None if the link is cut.
    pub(super) fn down_for(&self, after: Duration) -> Option<Duration> {
        if self.cut {
            return None;
        }
        let Some(Flapping { down, up }) = self.flapping else {
            return Some(Duration::ZERO);
        };
        let cycle = (down + up).as_nanos().max(1);
        let into = u64::try_from(after.as_nanos() % cycle).unwrap_or(u64::MAX);
        Some(down.saturating_sub(Duration::from_nanos(into)))
    }

    /// Whether the rule affects individual packets. The proxies cannot apply such a rule, because they
    /// forward streams.
    pub(super) fn affects_packets(&self) -> bool {
        self.loss > 0.0 || self.duplication > 0.0 || self.reordering.is_some()
    }
}

/// Packet counters of one or more links. Proxies count chunks of a stream instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Packets that were sent.
    pub sent: u64,
    /// Dropped because the link was down. Proxies hold the chunk back instead.
    pub cut: u64,
    /// Dropped randomly.
    pub lost: u64,
    /// Packets that were delayed.
    pub delayed: u64,
    /// Packets that were duplicated.
    pub duplicated: u64,
    /// Delivered after a later packet.
    pub overtaken: u64,
    /// Dropped because the queue was full.
    pub overflowed: u64,
}

impl Counts {
    fn combine(self, other: Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            sent: operation(self.sent, other.sent),
            cut: operation(self.cut, other.cut),
            lost: operation(self.lost, other.lost),
            delayed: operation(self.delayed, other.delayed),
            duplicated: operation(self.duplicated, other.duplicated),
            overtaken: operation(self.overtaken, other.overtaken),
            overflowed: operation(self.overflowed, other.overflowed),
        }
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        *self = self.combine(other, |ours, theirs| ours + theirs);
    }
}

impl Sub for Counts {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        self.combine(earlier, |now, then| now - then)
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "of {} packets", self.sent)?;
        let counters = [
            (self.cut, "were cut off"),
            (self.lost, "were lost"),
            (self.delayed, "were late"),
            (self.duplicated, "were duplicated"),
            (self.overtaken, "were overtaken"),
            (self.overflowed, "were dropped by a full queue"),
        ];
        for (number, what) in counters.iter().filter(|(number, _)| *number > 0) {
            write!(f, ", {number} {what}")?;
        }
        Ok(())
    }
}
