//! The fates of messages: lost, duplicated, replayed or delayed. A message is identified by sender, receiver,
//! kind, transaction and number, so that its fate does not change when other messages are removed.

use std::collections::BTreeMap;

use super::{Knobs, MS, Time};
use crate::node::Node;
use crate::rng::Rng;

/// Identifies a message of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct MessageKey {
    pub(crate) from: Node,
    pub(crate) to: Node,
    /// Its kind, as [`Message::kind`](crate::message::Message::kind) numbers it.
    pub(crate) kind: u8,
    /// The number of its transaction; 0 without one.
    pub(crate) transaction: u32,
    /// Number of earlier messages with the same sender, receiver, kind and transaction.
    pub(crate) nth: u32,
}

/// The fate of a message that is not simply delivered once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Lost,
    /// Delivered twice, the second time after this delay.
    Repeated {
        again: Time,
    },
    /// Delivered, and replayed later, possibly after its transaction was forgotten.
    Replayed {
        again: Time,
    },
    /// Delivered only after this delay.
    Held {
        by: Time,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fates {
    /// Each fate is drawn at random, with the probabilities that the knobs set.
    Drawn,
    /// The listed fates. All other messages are delivered once.
    Listed(BTreeMap<MessageKey, Fate>),
}

impl MessageKey {
    const fn rng(&self, seed: u64, purpose: &'static str) -> Rng {
        const fn number(node: Node) -> u64 {
            match node {
                Node::Coordinator(index) => index as u64,
                Node::Participant(index) => 0x100 | index as u64,
                Node::Initiator(index) => 0x1_0000 | index as u64,
            }
        }
        let ends = number(self.from) << 20 | number(self.to);
        let count = ends << 24 ^ (self.kind as u64) << 19 ^ (self.transaction as u64) << 42 ^ self.nth as u64;
        Rng::of(seed, purpose, count)
    }

    /// The latency of the message.
    pub(crate) fn delay(&self, seed: u64, knobs: &Knobs) -> Time {
        if knobs.delay_min_us >= knobs.delay_max_us {
            return knobs.delay_min_us;
        }
        let mut rng = self.rng(seed, "d");
        // Most messages are fast, and a few take up to the maximum time.
        let span = knobs.delay_max_us - knobs.delay_min_us;
        let part = if rng.permille(900) { span / 8 } else { span };
        knobs.delay_min_us + rng.below(part + 1)
    }

    /// The delay before this message is delivered again, during a `Replay` fault.
    pub(crate) fn replayed_after(&self, seed: u64) -> Time {
        self.rng(seed, "r").between(1, 400) * MS
    }

    /// Draws the message's fate, with the probabilities that the knobs set. None if it is delivered normally.
    pub(crate) fn draw_fate(&self, seed: u64, knobs: &Knobs) -> Option<Fate> {
        let mut rng = self.rng(seed, "f");
        let roll = rng.below(1000);
        if roll < knobs.loss {
            return Some(Fate::Lost);
        }
        if roll < knobs.loss + knobs.repeat {
            let again = rng.between(0, 4 * knobs.delay_max_us);
            return Some(Fate::Repeated { again });
        }
        if roll < knobs.loss + knobs.repeat + knobs.hold {
            let late = rng.between(0, knobs.hold_max_ms * MS);
            return Some(if rng.permille(700) {
                Fate::Replayed { again: late }
            } else {
                Fate::Held { by: late }
            });
        }
        None
    }
}
