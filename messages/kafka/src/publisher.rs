//! Publishes messages to topics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use krafka::KrafkaError;
use krafka::error::ErrorCode;
use krafka::producer::{Acks, Producer};
use unanimo_messages::broker::{Failure, Link, Session};
use unanimo_messages::{Message, PublishError, Publisher};

use crate::client::{REQUEST_TIMEOUT, connect};
use crate::failure::{check_topic, connect_failure, is_lost, topic_failure};
use crate::{KafkaOptions, record};

/// Maximum bytes of a batch for one partition. A larger message is sent alone.
const BATCH: usize = 16 * 1024;

/// Timeout for the look-up of a topic.
const MAX_BLOCK: Duration = Duration::from_secs(5);

/// Maximum timeout, because a longer one would overflow the client's clock.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Maximum bytes that the client buffers: enough for 256 messages of an outbox. The buffer takes no additional memory, because the relay
/// holds these messages, too.
const BUFFER: usize = 2 * 1024 * 1024 * 1024;

/// Publishes each message to the Kafka topic that it names. Messages with the same key go to one partition, in order.
#[derive(Debug)]
pub struct KafkaPublisher {
    options: KafkaOptions,
    link: Link<Connection>,
}

#[derive(Clone, Debug)]
struct Connection {
    sender: Arc<Sender>,
    is_lost: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Sender(Producer);

impl Drop for Sender {
    fn drop(&mut self) {
        // A single poll of this future closes the producer. If it stayed open, the client would warn that messages may be lost, although
        // all calls have returned.
        let _ = self.0.close().now_or_never();
    }
}

impl Session for Connection {
    fn is_open(&self) -> bool {
        !self.is_lost.load(Ordering::Relaxed)
    }
}

impl Connection {
    async fn open(options: &KafkaOptions) -> Result<Self, Failure> {
        let producer = connect(options, None)
            .await?
            .producer()
            // The idempotent producer: if the client retries a message because the reply was lost, the broker stores the message once.
            .acks(Acks::All)
            .idempotent(true)
            .batch_size(BATCH)
            // No linger: a relay sends the next message of a key after the confirmation of the previous one, so waiting for a batch would
            // only add latency.
            .linger(Duration::ZERO)
            .delivery_timeout(options.confirm_timeout.clamp(REQUEST_TIMEOUT, MAX_TIMEOUT))
            .max_block(MAX_BLOCK)
            .buffer_memory(BUFFER)
            .metrics_push(false)
            .build();
        let producer = producer.await;
        let producer = producer.map_err(|error| connect_failure(&error, &options.servers))?;
        Ok(Self {
            sender: Arc::new(Sender(producer)),
            is_lost: Arc::default(),
        })
    }
}

impl KafkaPublisher {
    /// A publisher that connects when it publishes its first message.
    pub fn new(options: KafkaOptions) -> Self {
        Self {
            options,
            link: Link::default(),
        }
    }
}

impl Publisher for KafkaPublisher {
    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        check_topic(&message.topic)?;
        let connection = self.link.session(Connection::open(&self.options)).await;
        let connection = connection.map_err(Failure::into_retryable)?;
        let record = record::write(message);
        let size = record.estimated_size();
        let Err(error) = connection.sender.0.send(record).await else {
            return Ok(());
        };
        if is_lost(&error) {
            connection.is_lost.store(true, Ordering::Relaxed);
        }
        Err(refusal(&error, &message.topic, size))
    }
}

fn refusal(error: &KrafkaError, topic: &str, size: usize) -> PublishError {
    match error {
        KrafkaError::Broker {
            code: ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge,
            ..
        } => {
            if size >= BATCH {
                return Failure::Refused(format!(
                    "it is larger than the topic {topic} accepts: send a smaller message, or raise max.message.bytes of the topic"
                ))
                .into();
            }
            // A message this small may have shared its batch, so another message may have caused the error.
            Failure::Unavailable(format!(
                "the topic {topic} limits batches to less than {BATCH} bytes: raise its max.message.bytes"
            ))
            .into()
        }
        // The client's own check, which concerns only this message.
        KrafkaError::Config { .. } => Failure::Refused(format!("the client cannot send it ({error})")).into(),
        // All other errors concern the whole topic, so the message is not at fault.
        _ => topic_failure(error, topic).into_retryable(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unbatched_message_is_refused_for_its_size() {
        let error = KrafkaError::broker(ErrorCode::MessageTooLarge, "");
        for (size, is_refused) in [(BATCH, true), (BATCH - 1, false)] {
            let refusal = refusal(&error, "orders", size);
            assert_eq!(matches!(refusal, PublishError::Refused { .. }), is_refused);
            assert!(refusal.to_string().contains("max.message.bytes"), "{refusal}");
        }
    }
}
