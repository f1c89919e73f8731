//! Stops a subscription whose unread messages are gone, as after `max_age`.
//!
//! A stream numbers its messages, so a loss shows in two ways: the stream begins after the consumer's
//! position, or the deliveries skip numbers that the stream no longer has. Both hold only if all messages of
//! the stream have the subscription's topic; the server does not tell which subjects the removed messages
//! had.
//!
//! The consumer's position moves past the loss with the next delivery. So the stop is stored in the
//! consumer's description, where every process finds it, until an operator replaces it. The acceptance names
//! the first lost message, and so covers no later loss.

use async_nats::jetstream::consumer::Info;
use async_nats::jetstream::stream::{RetentionPolicy, Stream};
use unanimo_messages::broker::{Failure, unread_messages_lost};

const STOPPED: &str = "stopped: unread messages are gone from sequence ";
const ACCEPTED: &str = "loss accepted from sequence ";

/// Returns the description that stops the consumer, if it has missed messages. `skipped` is the first number
/// that its deliveries have skipped. The stream's state has to be older than the consumer's, or messages that
/// were consumed in between would count as lost.
pub(crate) fn detect(stream: &Stream, consumer: &Info, skipped: Option<u64>) -> Option<String> {
    // Such a stream removes acknowledged messages, and nothing else. After a crash the stored position may
    // lag behind these removals.
    let config = &stream.cached_info().config;
    if config.retention != RetentionPolicy::Limits && config.max_age.is_zero() {
        return None;
    }
    let description = consumer.config.description.as_deref().unwrap_or_default();
    let accepted = description
        .strip_prefix(ACCEPTED)
        .and_then(|first| first.parse().ok());
    let is_lost = |next: &u64| *next < stream.cached_info().state.first_sequence && Some(*next) > accepted;
    // The delivery after a gap may have gone to a lease that has ended. Until it is acknowledged, the
    // acknowledged position precedes the gap.
    let has_floor = consumer.num_ack_pending > 0 && consumer.ack_floor.consumer_sequence > 0;
    let position = if has_floor {
        &consumer.ack_floor
    } else {
        &consumer.delivered
    };
    let first = skipped
        .into_iter()
        .chain([position.stream_sequence + 1])
        .filter(is_lost)
        .min()?;
    (!description.starts_with(STOPPED)).then(|| format!("{STOPPED}{first}"))
}

/// Refuses a consumer that is stopped.
pub(crate) fn check(consumer: &Info, topic: &str) -> Result<(), Failure> {
    let description = consumer.config.description.as_deref().unwrap_or_default();
    let Some(first) = description.strip_prefix(STOPPED) else {
        return Ok(());
    };
    let (stream, name) = (&consumer.stream_name, &consumer.name);
    let command = format!("nats consumer edit {stream} {name} --description '{ACCEPTED}{first}'");
    Err(unread_messages_lost(
        topic,
        &format!("from sequence {first} of the stream {stream}"),
        &command,
    ))
}

/// Follows the deliveries of one lease, to find skipped messages.
#[derive(Debug)]
pub(crate) struct Cursor {
    /// The number of the latest delivery.
    delivery: u64,
    /// The stream's next unread message. None if deliveries went elsewhere, which may have included it.
    next: Option<u64>,
}

impl Cursor {
    pub(crate) fn new(stream: &Stream, consumer: &Info) -> Self {
        let first = stream.cached_info().state.first_sequence;
        Self {
            delivery: consumer.delivered.consumer_sequence,
            next: Some(first.max(consumer.delivered.stream_sequence + 1)),
        }
    }

    /// Records a delivery. Returns the first message that it has skipped, if any.
    pub(crate) fn advance(&mut self, delivery: u64, sequence: u64, is_redelivery: bool) -> Option<u64> {
        if delivery != self.delivery + 1 {
            self.next = None;
        }
        self.delivery = delivery;
        if is_redelivery {
            return None;
        }
        let expected = self.next;
        self.next = Some(expected.unwrap_or_default().max(sequence + 1));
        expected.filter(|expected| *expected < sequence)
    }
}
