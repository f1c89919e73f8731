//! Decides when each packet is delivered, and in how many copies. Random effects depend only on the seed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::rngs::StdRng;

use super::rule::Reordering;
use super::{Counts, Host, Link, Rule};
use crate::random::Seed;

/// Queue limit in packets. Further ones are dropped, as in any router.
const QUEUE_LIMIT: usize = 50_000;

/// Packets in transit, with the rules of their links. Has neither IO nor a clock: the router drives it.
pub(super) struct Traffic {
    seed: Seed,
    links: BTreeMap<Link, LinkState>,
    in_transit: BinaryHeap<Reverse<PacketInTransit>>,
    next: u64,
}

struct LinkState {
    rule: Rule,
    since: Instant,
    random: StdRng,
    counts: Counts,
    /// Delivery time of the last packet that was not held back for reordering. No later packet is delivered
    /// before this time.
    tail: Instant,
    /// The highest number of a delivered packet. A packet with a lower one was overtaken.
    newest: Option<u64>,
}

/// A packet in transit. Ordered by delivery time, then by arrival.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PacketInTransit {
    due: Instant,
    number: u64,
    link: Link,
    packet: Vec<u8>,
}

impl Traffic {
    pub(super) fn new(seed: Seed) -> Self {
        Self {
            seed,
            links: BTreeMap::new(),
            in_transit: BinaryHeap::new(),
            next: 0,
        }
    }

    /// Sets the rule for new packets on a link. Those in transit are unaffected.
    pub(super) fn set(&mut self, link: Link, rule: Rule, now: Instant) {
        let state = self.state(link, now);
        state.rule = rule;
        state.since = now;
    }

    pub(super) fn counts(&self, link: Link) -> Counts {
        self.links
            .get(&link)
            .map_or_else(Counts::default, |state| state.counts)
    }

    pub(super) fn arrive(&mut self, link: Link, packet: &[u8], now: Instant) {
        let number = self.next;
        self.next += 1;
        let has_room = self.in_transit.len() < QUEUE_LIMIT;
        let state = self.state(link, now);
        for due in state.delivery_times(now, has_room) {
            self.in_transit.push(Reverse(PacketInTransit {
                due,
                number,
                link,
                packet: packet.to_vec(),
            }));
        }
    }

    /// The next packet that is due, if any.
    pub(super) fn deliver(&mut self, now: Instant) -> Option<(Host, Vec<u8>)> {
        if self.due()? > now {
            return None;
        }
        let Reverse(PacketInTransit {
            number, link, packet, ..
        }) = self.in_transit.pop()?;
        let state = self.state(link, now);
        if state.newest.is_some_and(|newest| number < newest) {
            state.counts.overtaken += 1;
        }
        state.newest = state.newest.max(Some(number));
        Some((link.to, packet))
    }

    /// Delivery time of the next packet, if any.
    pub(super) fn due(&self) -> Option<Instant> {
        self.in_transit.peek().map(|Reverse(packet)| packet.due)
    }

    fn state(&mut self, link: Link, now: Instant) -> &mut LinkState {
        let seed = self.seed;
        self.links.entry(link).or_insert_with(|| LinkState {
            rule: Rule::default(),
            since: now,
            random: seed.stream(&format!("link {link}")),
            counts: Counts::default(),
            tail: now,
            newest: None,
        })
    }
}

impl LinkState {
    /// Delivery times of a packet's copies: none if it is dropped.
    fn delivery_times(&mut self, now: Instant, has_room: bool) -> Vec<Instant> {
        self.counts.sent += 1;
        if self.rule.is_down(now.saturating_duration_since(self.since)) {
            self.counts.cut += 1;
            return Vec::new();
        }
        if self.draw_event(self.rule.loss) {
            self.counts.lost += 1;
            return Vec::new();
        }
        if !has_room {
            self.counts.overflowed += 1;
            return Vec::new();
        }
        let delay = self.draw_delay();
        if delay > Duration::ZERO {
            self.counts.delayed += 1;
        }
        let due = self.schedule(now + delay);
        if self.draw_event(self.rule.duplication) {
            self.counts.duplicated += 1;
            vec![due, due]
        } else {
            vec![due]
        }
    }

    /// Delays a packet's delivery so that the link stays FIFO, or holds the packet back for reordering.
    fn schedule(&mut self, due: Instant) -> Instant {
        if let Some(Reordering { share, held }) = self.rule.reordering
            && self.draw_event(share)
        {
            return due + held;
        }
        self.tail = self.tail.max(due);
        self.tail
    }

    fn draw_delay(&mut self) -> Duration {
        let jitter = self.rule.jitter;
        if jitter > Duration::ZERO {
            self.rule.delay + jitter.mul_f64(self.random.random::<f64>())
        } else {
            self.rule.delay
        }
    }

    /// Draws only if the event is possible, so that links without a rule do not consume the random stream.
    fn draw_event(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.random.random::<f64>() < probability
    }
}

#[cfg(test)]
#[path = "traffic_tests.rs"]
mod tests;
