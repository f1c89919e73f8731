//! Publishes messages to queues.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use aws_sdk_sqs::error::ProvideErrorMetadata as _;
use tokio::time::timeout;
use unanimo_messages::broker::Failure;
use unanimo_messages::{Message, PublishError, Publisher};

use crate::SqsOptions;
use crate::entry::Entry;
use crate::queue::{self, Queue};

/// Publishes each message to the queue named after its topic, with the suffix `.fifo`. SQS deduplicates messages for five minutes.
#[derive(Debug)]
pub struct SqsPublisher {
    options: SqsOptions,
    /// Cache of queue lookups, by topic.
    queues: Mutex<HashMap<String, Queue>>,
}

impl SqsPublisher {
    /// A publisher that looks up a topic's queue when it first publishes to that topic.
    pub fn new(options: SqsOptions) -> Self {
        Self {
            options: options.guarded(),
            queues: Mutex::default(),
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
            _ => queue.failure(&error).into_retryable(),
        })
    }

    async fn queue(&self, topic: &str) -> Result<Queue, PublishError> {
        let known = self.queues().get(topic).cloned();
        if let Some(queue) = known {
            return Ok(queue);
        }
        let name = queue::name(topic)?;
        let found = Queue::find(&self.options.client, name).await;
        let queue = found.map_err(Failure::into_retryable)?;
        self.queues().insert(topic.to_owned(), queue.clone());
        Ok(queue)
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<String, Queue>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Publisher for SqsPublisher {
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
