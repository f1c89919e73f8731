//! Delivers messages: delayed, lost, duplicated, replayed, or blocked by a cut.

use super::{ScheduledEvent, World};
use crate::counters::{FaultCounter, Sometimes};
use crate::event::Event;
use crate::message::{Envelope, Message, kind_name};
use crate::node::{Node, Sender};
use crate::schedule::{Fate, Fates, MessageKey, Time};

impl World {
    /// Sends a message to whichever process has the address when the message arrives.
    pub(crate) fn send(&mut self, from: Node, to: Node, message: Message) {
        self.send_to_incarnation(from, to, None, message);
    }

    /// Replies to a call.
    pub(crate) fn reply(&mut self, from: Node, to: Sender, message: Message) {
        self.send_to_incarnation(from, to.node, Some(to.incarnation), message);
    }

    fn send_to_incarnation(&mut self, from: Node, to: Node, incarnation: Option<u32>, message: Message) {
        let (sender, is_up) = self.incarnation(from);
        if !is_up {
            return;
        }
        self.observer.record_event(&Event::Sent {
            from,
            to,
            message: &message,
        });
        let key = self.next_message_key(from, to, &message);
        let fate = self.fate(&key).filter(|fate| {
            let comes_again = matches!(fate, Fate::Repeated { .. } | Fate::Replayed { .. });
            !(comes_again && message.is_sent_once())
        });
        if self.is_cut(from, to) {
            self.observer.fault(FaultCounter::MessagesCutOff);
            return;
        }
        let slowness = self.slowness(from).max(self.slowness(to));
        let delay = key.delay(self.schedule.seed, &self.knobs) * slowness;
        let envelope = Envelope {
            from,
            to,
            incarnation,
            sender,
            receiver: self.incarnation(to).0,
            message,
        };
        let Some(fate) = fate else {
            return self.schedule_delivery(delay, envelope);
        };
        self.note_fate(key, fate);
        match fate {
            Fate::Lost => {}
            Fate::Held { by } => self.schedule_delivery(delay + by, envelope),
            Fate::Repeated { again } | Fate::Replayed { again } => {
                self.schedule_delivery(delay, envelope.clone());
                self.schedule_delivery(delay + again, envelope);
            }
        }
    }

    fn note_fate(&mut self, key: MessageKey, fate: Fate) {
        self.fates.push((key, fate));
        self.observer.fault(match fate {
            Fate::Lost => FaultCounter::MessagesLost,
            Fate::Repeated { .. } => FaultCounter::MessagesRepeated,
            Fate::Replayed { .. } => FaultCounter::MessagesReplayedLate,
            Fate::Held { .. } => FaultCounter::MessagesHeld,
        });
        if key.transaction != 0 {
            let MessageKey {
                from,
                to,
                kind,
                transaction,
                nth,
            } = key;
            let key = format!("{from} → {to} {} t{transaction} #{nth}", kind_name(kind));
            self.observer.record_event(&Event::FateApplied { key, fate });
        }
    }

    fn schedule_delivery(&mut self, delay: Time, envelope: Envelope) {
        let at = self.now + delay.max(1);
        self.queue.put(at, ScheduledEvent::Deliver(Box::new(envelope)));
    }

    fn next_message_key(&mut self, from: Node, to: Node, message: &Message) -> MessageKey {
        let kind = message.kind();
        let transaction = message
            .transaction()
            .map_or(0, |id| self.observer.names.number(id));
        let count = self.sent.entry((from, to, kind, transaction)).or_default();
        let nth = *count;
        *count += 1;
        MessageKey {
            from,
            to,
            kind,
            transaction,
            nth,
        }
    }

    fn fate(&self, key: &MessageKey) -> Option<Fate> {
        if !self.is_faulty {
            return None;
        }
        if self.replayed.get(&key.to).is_some_and(|until| self.now < *until) {
            let again = key.replayed_after(self.schedule.seed);
            return Some(Fate::Replayed { again });
        }
        match &self.schedule.fates {
            Fates::Drawn => key.draw_fate(self.schedule.seed, &self.knobs),
            Fates::Listed(fates) => fates.get(key).copied(),
        }
    }

    pub(crate) fn is_cut(&self, from: Node, to: Node) -> bool {
        if self.cuts.is_empty() && self.isolated.is_empty() {
            return false;
        }
        self.cuts.contains_key(&(from, to))
            || self.isolated.contains_key(&from)
            || self.isolated.contains_key(&to)
    }

    pub(super) fn cut(&mut self, from: Node, to: Node) {
        *self.cuts.entry((from, to)).or_default() += 1;
    }

    pub(super) fn uncut(&mut self, from: Node, to: Node) {
        super::faults::decrement(&mut self.cuts, (from, to));
    }

    pub(super) fn deliver(&mut self, envelope: Envelope) {
        let Envelope {
            from,
            to,
            incarnation,
            sender,
            receiver,
            message,
        } = envelope;
        let (current, is_up) = self.incarnation(to);
        let why = match incarnation {
            _ if !is_up => Some("it is down"),
            Some(incarnation) if incarnation != current => Some("the caller has restarted"),
            _ => None,
        };
        if let Some(why) = why {
            let message = &message;
            return self.observer.record_event(&Event::Dropped {
                from,
                to,
                message,
                why,
            });
        }
        // The sender has restarted and lost its state.
        if incarnation.is_none() && self.incarnation(from).0 > sender {
            self.observer.sometimes(Sometimes::MessageOutlivedItsSender);
        }
        if incarnation.is_none() && current > receiver {
            self.observer
                .sometimes(Sometimes::LateMessageReachedALaterIncarnation);
        }
        self.observer.record_event(&Event::Delivered {
            from,
            to,
            message: &message,
        });
        let sender = Sender {
            node: from,
            incarnation: sender,
        };
        match to {
            Node::Coordinator(index) => self.coordinator_receives(usize::from(index), sender, message),
            Node::Participant(index) => self.participant_receives(usize::from(index), sender, message),
            Node::Initiator(index) => self.initiator_receives(usize::from(index), from, message),
        }
    }
}
