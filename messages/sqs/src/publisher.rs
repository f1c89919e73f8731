//! Publishes messages to queues.

use aws_sdk_sqs::error::ProvideErrorMetadata as _;
use tokio::time::{Instant, timeout};
use unanimo_messages::broker::{Failure, Session, TopicLinks};
use unanimo_messages::{Message, PublishError, Publisher};

use crate::SqsOptions;
use crate::entry::Entry;
use crate::queue::{self, Queue};
use crate::settings::{self, CHECK_INTERVAL, Role};

/// Publishes each message to the queue named after its topic, with the suffix `.fifo`, unless its attributes
/// can lose or reorder messages. SQS deduplicates messages for five minutes.
#[derive(Debug)]
pub struct SqsPublisher {
    options: SqsOptions,
    queues: TopicLinks<SafeQueue>,
}

/// A queue that has passed its check.
#[derive(Clone, Debug)]
struct SafeQueue {
    queue: Queue,
    checked_at: Instant,
}

impl Session for SafeQueue {
    fn is_open(&self) -> bool {
        self.checked_at.elapsed() < CHECK_INTERVAL
    }
}

impl SqsPublisher {
    /// A publisher that looks up a topic's queue when it first publishes to that topic.
    pub fn new(options: SqsOptions) -> Self {
        Self {
            options: options.guarded(),
            queues: TopicLinks::default(),
        }
    }

    async fn store(&self, message: &Message) -> Result<(), PublishError> {
        let entry = Entry::of(message)?;
        let queue = self.queue(&message.topic).await?;
        let send = self.options.client.send_message().queue_url(&queue.url);
        let send = send
            .message_group_id(entry.group)
            .message_deduplication_id(entry.deduplication_id)
            .message_body(entry.body)
            .set_message_attributes(Some(entry.attributes));
        let Err(error) = send.send().await else {
            return Ok(());
        };
        Err(match error.code() {
            Some(code @ ("InvalidParameterValue" | "InvalidMessageContents")) => {
                let reason = error.message().unwrap_or(code);
                let mut reason = format!("SQS rejected the message: {reason}");
                // An oversized message has no error code of its own.
                if reason.contains("Message must be shorter than") {
                    reason.push_str(" Send a smaller message, or raise the queue's MaximumMessageSize");
                }
                PublishError::Refused { reason }
            }
            // All other errors concern the whole topic, not this message.
            _ => {
                let failure = queue.failure(&error);
                if matches!(failure, Failure::Refused(_)) {
                    // The queue may be gone, and its successor needs a check of its own.
                    self.queues.forget(&message.topic);
                }
                failure.into_retryable()
            }
        })
    }

    async fn queue(&self, topic: &str) -> Result<Queue, PublishError> {
        let (client, name) = (&self.options.client, queue::name(topic)?);
        // Boxed, so that this rare step does not enlarge the future of every publish.
        let open = async {
            let queue = Box::pin(Queue::find(client, name)).await?;
            Box::pin(settings::check(client, &queue, Role::Publisher)).await?;
            Ok(SafeQueue {
                queue,
                checked_at: Instant::now(),
            })
        };
        let safe = self.queues.session(topic, open).await;
        Ok(safe.map_err(Failure::into_retryable)?.queue)
    }
}

impl Publisher for SqsPublisher {
    fn check(&self) -> Result<(), String> {
        self.options.check().map_err(|failure| failure.to_string())
    }

    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        let within = self.options.confirm_timeout;
        timeout(within, self.store(message)).await.unwrap_or_else(|_| {
            let reason = format!(
                "publish to SQS timed out after {within:?}: check the network, and the endpoint of the client"
            );
            Err(PublishError::Unavailable { reason })
        })
    }
}
