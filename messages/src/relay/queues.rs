//! Tracks which messages in the relay's memory may be sent, have to wait, or were confirmed. This module does
//! no IO.
//!
//! - At most one message of a key is in flight, so that the messages of a key keep their order at any broker.
//! - A refused message stops its key until an operator retries or discards it.
//! - When the broker is unavailable for a topic, the relay retries one message of the topic with backoff, and
//!   drops the others from memory, so that a full queue takes no memory from other topics. When the broker
//!   accepts messages for the topic again, the relay first finishes its current pass over the outbox, and
//!   then reads the dropped messages in another pass. If it started again immediately, a queue that is often
//!   full would starve the topics behind its backlog.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use unanimo_values::Backoff;

use crate::message::Message;
use crate::publisher::PublishError;

/// Maximum messages in memory, and maximum bytes. The bytes of retried messages count towards
/// [`RETRIED_BYTES`] instead.
const MESSAGES: usize = 2048;
const BYTES: usize = 32 << 20;

/// Bytes that a message takes besides its payload.
const OVERHEAD: usize = 512;

/// Maximum characters of the reason that is stored with a refused message.
const REASON: usize = 2000;

/// With this many unavailable topics, or this many bytes in their retried messages, the whole broker counts
/// as unavailable.
const UNAVAILABLE_TOPICS: usize = 512;
const RETRIED_BYTES: usize = 128 << 20;

/// Initial and maximum backoff for an unavailable topic.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// A message in the outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutboxRow {
    /// The order within its key.
    pub(crate) position: i64,
    pub(crate) message: Message,
}

/// A message that the broker has refused permanently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) position: i64,
    pub(crate) topic: String,
    pub(crate) key: String,
    pub(crate) reason: String,
}

/// The result of a call to the broker.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PublishOutcome {
    Confirmed,
    /// Its key waits for an operator.
    Refused {
        reason: String,
    },
    /// The topic is unavailable. The relay retries the message, or reads it again later.
    Unavailable {
        reason: String,
    },
}

/// The messages of a key, in order, without the one in flight.
#[derive(Debug, Default)]
struct KeyQueue {
    waiting: VecDeque<OutboxRow>,
    is_in_flight: bool,
}

/// A topic for which the broker is unavailable.
#[derive(Debug)]
struct TopicOutage {
    /// The position of the message that is retried.
    position: i64,
    /// The message that is retried. None while it is in flight.
    waiting: Option<OutboxRow>,
    retry_at: Instant,
    backoff: Backoff,
}

/// A topic and a key.
type Key = (String, String);

#[derive(Debug)]
pub(crate) struct Queues {
    /// Maximum concurrent calls to the broker.
    max_in_flight: usize,
    in_flight: usize,
    keys: HashMap<Key, KeyQueue>,
    /// Keys with a message to send.
    ready: VecDeque<Key>,
    outages: BTreeMap<String, TopicOutage>,
    /// Topics that are available again, and whose dropped messages are read in the next pass.
    recovered: BTreeSet<String>,
    /// The sizes of all messages in memory or in flight, and of confirmed messages that are not deleted from
    /// the outbox yet, by position.
    sizes: HashMap<i64, usize>,
    bytes: usize,
    confirmed: Vec<i64>,
    refused: Vec<Refusal>,
    /// Whether the next read starts at the beginning of the outbox, because dropped messages can be sent.
    must_rewind: bool,
}

impl Queues {
    pub(crate) fn new(max_in_flight: usize) -> Self {
        Self {
            max_in_flight,
            in_flight: 0,
            keys: HashMap::new(),
            ready: VecDeque::new(),
            outages: BTreeMap::new(),
            recovered: BTreeSet::new(),
            sizes: HashMap::new(),
            bytes: 0,
            confirmed: Vec::new(),
            refused: Vec::new(),
            must_rewind: false,
        }
    }

    /// The number of messages that may be added.
    pub(crate) fn room(&self) -> usize {
        let retried = self
            .outages
            .values()
            .filter_map(|outage| self.sizes.get(&outage.position));
        let retried: usize = retried.sum();
        let is_available = self.outages.len() < UNAVAILABLE_TOPICS && retried < RETRIED_BYTES;
        match is_available && self.bytes - retried < BYTES {
            true => MESSAGES.saturating_sub(self.sizes.len()),
            false => 0,
        }
    }

    /// Adds messages from the outbox, those of each key in order.
    pub(crate) fn add(&mut self, rows: Vec<OutboxRow>) {
        // The keys that were stopped after the read had begun.
        let stopped: HashSet<Key> = self.refused.iter().map(Refusal::topic_and_key).collect();
        for row in rows {
            let key = key_of(&row.message);
            // Earlier messages of the topic were dropped because of an outage, and have to be sent first.
            let is_left_out = self.outages.contains_key(&key.0) || self.recovered.contains(&key.0);
            let must_wait = is_left_out || stopped.contains(&key);
            if must_wait || self.sizes.contains_key(&row.position) {
                continue;
            }
            let size = OVERHEAD + row.message.payload.len();
            self.sizes.insert(row.position, size);
            self.bytes += size;
            let queue = self.keys.entry(key.clone()).or_default();
            if queue.waiting.is_empty() && !queue.is_in_flight {
                self.ready.push_back(key);
            }
            queue.waiting.push_back(row);
        }
    }

    /// The next message to send. None if there is none, or too many calls are in flight. The caller passes
    /// the result of each publish to [`finish`](Self::finish).
    pub(crate) fn next(&mut self, now: Instant) -> Option<OutboxRow> {
        if self.in_flight >= self.max_in_flight {
            return None;
        }
        let row = match self.due_retry(now) {
            Some(row) => row,
            None => {
                let key = self.ready.pop_front()?;
                let queue = self.keys.get_mut(&key)?;
                queue.is_in_flight = true;
                queue.waiting.pop_front()?
            }
        };
        self.in_flight += 1;
        Some(row)
    }

    fn due_retry(&mut self, now: Instant) -> Option<OutboxRow> {
        let mut due = self.outages.values_mut().filter(|outage| outage.retry_at <= now);
        due.find_map(|outage| outage.waiting.take())
    }

    /// The time at which [`next`](Self::next) returns a retry, unless a call ends first.
    pub(crate) fn next_retry(&self) -> Option<Instant> {
        if self.in_flight >= self.max_in_flight {
            return None;
        }
        let waiting = self.outages.values().filter(|outage| outage.waiting.is_some());
        waiting.map(|outage| outage.retry_at).min()
    }

    /// Handles the result of a call.
    pub(crate) fn finish(
        &mut self,
        row: OutboxRow,
        result: Result<(), PublishError>,
        now: Instant,
    ) -> PublishOutcome {
        self.in_flight -= 1;
        let key = key_of(&row.message);
        let topic = key.0.clone();
        let is_retry = self
            .outages
            .get(&topic)
            .is_some_and(|outage| outage.position == row.position);
        let outcome = match result {
            Ok(()) => {
                self.confirmed.push(row.position);
                PublishOutcome::Confirmed
            }
            Err(PublishError::Refused { reason }) => {
                let queue = self.keys.get_mut(&key);
                let waiting = queue.map(|queue| std::mem::take(&mut queue.waiting));
                let dropped = waiting.into_iter().flatten().map(|other| other.position);
                self.release(dropped.chain([row.position]));
                self.refused.push(Refusal {
                    position: row.position,
                    topic: key.0.clone(),
                    key: key.1.clone(),
                    // Databases cannot store NUL.
                    reason: reason.replace('\0', " ").chars().take(REASON).collect(),
                });
                PublishOutcome::Refused { reason }
            }
            Err(PublishError::Unavailable { reason }) => {
                match self.outages.get_mut(&topic) {
                    Some(outage) if is_retry => {
                        outage.retry_at = now + outage.backoff.next_delay();
                        outage.waiting = Some(row);
                    }
                    Some(_) => self.release([row.position]),
                    None => {
                        self.drop_waiting(&topic);
                        self.recovered.remove(&topic);
                        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
                        let outage = TopicOutage {
                            position: row.position,
                            waiting: Some(row),
                            retry_at: now + backoff.next_delay(),
                            backoff,
                        };
                        self.outages.insert(topic.clone(), outage);
                    }
                }
                PublishOutcome::Unavailable { reason }
            }
        };
        // A refusal also shows that the topic is available again.
        if is_retry && !matches!(outcome, PublishOutcome::Unavailable { .. }) {
            self.outages.remove(&topic);
            self.recovered.insert(topic);
        }
        self.advance(key);
        outcome
    }

    /// Makes the next message of a key ready.
    fn advance(&mut self, key: Key) {
        let Some(queue) = self.keys.get_mut(&key) else {
            return;
        };
        queue.is_in_flight = false;
        match queue.waiting.is_empty() {
            true => drop(self.keys.remove(&key)),
            false => self.ready.push_back(key),
        }
    }

    /// Drops the waiting messages of a topic. They stay in the outbox.
    fn drop_waiting(&mut self, topic: &str) {
        let mut dropped = Vec::new();
        self.keys.retain(|(other, _), queue| {
            if other == topic {
                dropped.extend(queue.waiting.drain(..).map(|row| row.position));
            }
            queue.is_in_flight || !queue.waiting.is_empty()
        });
        self.ready.retain(|(other, _)| other != topic);
        self.release(dropped);
    }

    fn release(&mut self, positions: impl IntoIterator<Item = i64>) {
        for position in positions {
            self.bytes -= self.sizes.remove(&position).unwrap_or_default();
        }
    }

    /// The topics whose messages must not be read.
    pub(crate) fn excluded_topics(&self) -> Vec<String> {
        self.outages.keys().chain(&self.recovered).cloned().collect()
    }

    /// The number of unavailable topics.
    pub(crate) fn count_unavailable(&self) -> usize {
        self.outages.len()
    }

    /// Ends a pass over the outbox. Called when a read reaches the end of the outbox, or when no more
    /// messages fit in memory.
    pub(crate) fn end_pass(&mut self) {
        self.must_rewind |= !self.recovered.is_empty();
    }

    pub(crate) fn is_unavailable(&self, topic: &str) -> bool {
        self.outages.contains_key(topic)
    }

    /// The positions of confirmed messages, to be deleted from the outbox and then passed to
    /// [`forget`](Self::forget).
    pub(crate) fn confirmed(&self) -> Vec<i64> {
        self.confirmed.clone()
    }

    /// Releases messages that were deleted from the outbox.
    pub(crate) fn forget(&mut self, deleted: &[i64]) {
        self.confirmed.drain(..deleted.len());
        self.release(deleted.iter().copied());
    }

    /// The refusals that have to be stored. After that the caller passes their count to
    /// [`forget_refusals`](Self::forget_refusals).
    pub(crate) fn refused(&self) -> Vec<Refusal> {
        self.refused.clone()
    }

    /// Removes the first `refusals` refusals, because they were stored.
    pub(crate) fn forget_refusals(&mut self, refusals: usize) {
        self.refused.drain(..refusals);
    }

    /// Whether the next read has to start at the beginning of the outbox, because dropped messages can be
    /// sent. The call clears the flag.
    pub(crate) fn must_rewind(&mut self) -> bool {
        let must_read = std::mem::take(&mut self.must_rewind);
        if must_read {
            self.recovered.clear();
        }
        must_read
    }

    /// Whether messages are in flight or ready, or confirmed ones are not deleted from the outbox yet.
    pub(crate) fn is_busy(&self) -> bool {
        self.in_flight > 0 || !self.ready.is_empty() || !self.confirmed.is_empty()
    }

    /// Whether another call to the broker could start immediately.
    pub(crate) fn has_free_calls(&self) -> bool {
        self.in_flight + self.ready.len() < self.max_in_flight
    }

    /// Whether the relay is idle until the outbox has new messages.
    pub(crate) fn is_idle(&self) -> bool {
        self.sizes.is_empty() && self.refused.is_empty() && self.recovered.is_empty() && !self.must_rewind
    }

    /// Stops sending.
    pub(crate) fn close(&mut self) {
        self.max_in_flight = 0;
    }
}

impl Refusal {
    fn topic_and_key(&self) -> Key {
        (self.topic.clone(), self.key.clone())
    }
}

fn key_of(message: &Message) -> Key {
    (message.topic.clone(), message.key.clone())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use std::time::SystemTime;

    use bytes::Bytes;

    use super::*;

    /// Parses `a7`, a message of key `a` at position 7, or `t/a7`, one of topic `t`.
    pub(crate) fn row(text: &str) -> OutboxRow {
        let (topic, text) = text.split_once('/').unwrap_or(("orders", text));
        let (key, position) = text.split_at(1);
        let message = Message {
            id: String::new(),
            source: String::new(),
            topic: topic.to_owned(),
            key: key.to_owned(),
            kind: String::new(),
            time: SystemTime::UNIX_EPOCH,
            trace_parent: None,
            transaction: None,
            payload: Bytes::new(),
            ..Message::default()
        };
        OutboxRow {
            position: position.parse().unwrap(),
            message,
        }
    }

    fn text(row: &OutboxRow) -> String {
        let Message { topic, key, .. } = &row.message;
        match topic.as_str() {
            "orders" => format!("{key}{}", row.position),
            topic => format!("{topic}/{key}{}", row.position),
        }
    }

    struct World {
        queues: Queues,
        now: Instant,
    }

    impl World {
        fn new(max_in_flight: usize) -> Self {
            Self {
                queues: Queues::new(max_in_flight),
                now: Instant::now(),
            }
        }

        fn add(&mut self, rows: &str) {
            self.queues.add(rows.split_whitespace().map(row).collect());
        }

        /// The messages that `next` returns, as text.
        fn sent(&mut self) -> String {
            let sent = std::iter::from_fn(|| self.queues.next(self.now));
            sent.map(|row| text(&row)).collect::<Vec<_>>().join(" ")
        }

        fn confirm(&mut self, one: &str) -> PublishOutcome {
            self.queues.finish(row(one), Ok(()), self.now)
        }

        fn refuse(&mut self, one: &str) -> PublishOutcome {
            let reason = "too large".to_owned();
            self.queues
                .finish(row(one), Err(PublishError::Refused { reason }), self.now)
        }

        fn fail(&mut self, one: &str) -> PublishOutcome {
            let reason = "full".to_owned();
            self.queues
                .finish(row(one), Err(PublishError::Unavailable { reason }), self.now)
        }

        fn in_memory(&self) -> Vec<i64> {
            let mut positions: Vec<i64> = self.queues.sizes.keys().copied().collect();
            positions.sort_unstable();
            positions
        }
    }

    #[test]
    fn large_messages_of_unavailable_topics_leave_room_for_other_topics() {
        let (mut world, payload) = (World::new(8), Bytes::from(vec![0; 8 << 20]));
        for number in 1..=16 {
            assert!(world.queues.room() > MESSAGES / 2, "before topic {number}");
            let text = format!("t{number}/a{number}");
            let mut large = row(&text);
            large.message.payload = payload.clone();
            world.queues.add(vec![large]);
            assert_eq!(world.sent(), text);
            world.fail(&text);
        }
        assert_eq!(world.queues.room(), 0);
    }

    #[test]
    fn a_key_has_one_message_in_flight_and_keeps_its_order() {
        let mut world = World::new(3);
        world.add("a1 a2 b3 c4 d5 a6");
        assert_eq!(world.sent(), "a1 b3 c4", "at most three in flight");
        assert_eq!(world.confirm("b3"), PublishOutcome::Confirmed);
        assert_eq!(world.sent(), "d5");
        world.confirm("a1");
        // The outbox was read again before the confirmed messages were deleted.
        world.add("a1 a2 a6 a7");
        assert_eq!(world.sent(), "a2");
        world.confirm("a2");
        assert_eq!(world.sent(), "a6");
        assert_eq!(world.queues.confirmed(), [3, 1, 2]);
        world.queues.forget(&[3, 1]);
        assert_eq!(world.queues.confirmed(), [2]);
        assert_eq!(world.in_memory(), [2, 4, 5, 6, 7]);
    }

    #[test]
    fn a_refused_message_stops_only_its_key() {
        let mut world = World::new(9);
        world.add("a1 a2 b3 b4");
        assert_eq!(world.sent(), "a1 b3");
        let reason = "too large".to_owned();
        assert_eq!(world.refuse("a1"), PublishOutcome::Refused { reason });
        world.confirm("b3");
        // The outbox was read before the refusal was stored.
        world.add("a5 b6");
        assert_eq!(world.sent(), "b4");
        assert_eq!(world.in_memory(), [3, 4, 6]);
        let refused = world.queues.refused();
        assert_eq!((refused[0].position, refused[0].key.as_str()), (1, "a"));
        world.queues.forget_refusals(refused.len());
        assert!(world.queues.refused().is_empty());
        assert!(!world.queues.must_rewind());
    }

    #[test]
    fn an_unavailable_topic_is_retried_with_one_message_and_then_read_again() {
        let mut world = World::new(9);
        world.add("full/a1 full/b2 full/a3 c4 c5");
        assert_eq!(world.sent(), "full/a1 full/b2 c4");
        let unavailable = PublishOutcome::Unavailable {
            reason: "full".to_owned(),
        };
        assert_eq!(world.fail("full/b2"), unavailable);
        assert_eq!(world.fail("full/a1"), unavailable);
        world.confirm("c4");
        world.add("full/a6 c7");
        assert_eq!(
            world.sent(),
            "c5",
            "an unavailable topic must send nothing before its retry is due"
        );
        assert_eq!(world.in_memory(), [2, 4, 5, 7]);
        assert_eq!(world.queues.excluded_topics(), ["full"]);

        world.now = world.queues.next_retry().unwrap();
        assert_eq!(world.sent(), "full/b2");
        assert_eq!(world.queues.next_retry(), None);
        assert_eq!(world.fail("full/b2"), unavailable);
        assert_eq!(world.queues.next_retry(), Some(world.now + 2 * INITIAL_BACKOFF));

        world.now = world.queues.next_retry().unwrap();
        assert_eq!(world.sent(), "full/b2");
        world.confirm("full/b2");
        assert!(!world.queues.is_unavailable("full"));
        // New messages of the topic `full` are skipped until its dropped messages have been read again.
        world.add("full/a8 d9");
        assert_eq!(world.sent(), "d9");
        assert_eq!(world.queues.excluded_topics(), ["full"]);
        assert!(!world.queues.must_rewind());
        world.queues.end_pass();
        assert!(world.queues.must_rewind() && !world.queues.must_rewind());
        assert!(world.queues.excluded_topics().is_empty());
        world.add("full/a1 full/b2 full/a3 full/a6 c7 full/a8");
        assert_eq!(world.sent(), "full/a1");
        world.confirm("full/a1");
        assert_eq!(world.sent(), "full/a3");
    }

    #[test]
    fn a_message_that_was_in_flight_before_an_outage_keeps_its_place() {
        let mut world = World::new(9);
        world.add("a1 b2 a3");
        assert_eq!(world.sent(), "a1 b2");
        world.fail("b2");
        world.now = world.queues.next_retry().unwrap();
        assert_eq!(world.sent(), "b2");
        world.confirm("b2");
        world.queues.end_pass();
        assert!(world.queues.must_rewind());
        // The outbox is read again while the first publish is still in flight.
        world.add("a1 b2 a3");
        assert_eq!(world.sent(), "");
        world.fail("a1");
        assert_eq!(world.sent(), "");
        world.now = world.queues.next_retry().unwrap();
        assert_eq!(world.sent(), "a1");
    }

    #[test]
    fn memory_is_bounded() {
        let mut world = World::new(1);
        let mut large = row("a1");
        large.message.payload = vec![0; BYTES].into();
        world.queues.add(vec![large]);
        assert_eq!(world.queues.room(), 0);
        assert_eq!(world.sent(), "a1");
        assert!(!world.queues.has_free_calls());
        world.confirm("a1");
        assert!(world.queues.is_busy() && !world.queues.is_idle());
        world.queues.forget(&[1]);
        assert_eq!(world.queues.room(), MESSAGES);
        assert!(!world.queues.is_busy() && world.queues.is_idle());
        for number in 1..=UNAVAILABLE_TOPICS {
            world.add(&format!("t{number}/a{number}"));
            let sent = world.sent();
            world.fail(&sent);
        }
        assert_eq!(
            world.queues.room(),
            0,
            "reading must stop at the limit of unavailable topics"
        );
    }
}
