//! The state that a subscription shares with its reader.

use std::sync::Arc;
use std::time::Duration;

use aws_sdk_sqs::types::{ChangeMessageVisibilityBatchRequestEntry, DeleteMessageBatchRequestEntry};
use futures::future::join_all;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use unanimo_messages::broker::{DeliveryGuard, Failure, OutstandingDeliveries};

use crate::SqsOptions;
use crate::queue::{self, Queue};
use crate::settings::{self, Role};

/// Maximum entries in one request to SQS.
pub(crate) const BATCH: usize = 10;

/// Timeout of a queue lookup or a deletion. The application's SQS client may have no timeout of its own.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The receipt of a delivery, for [`SqsSubscriber`](crate::SqsSubscriber).
#[derive(Debug)]
pub struct SqsReceipt(pub(crate) DeliveryGuard<String, String>);

/// A subscription, with its queue and deliveries.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) options: SqsOptions,
    pub(crate) topic: String,
    /// The deliveries by SQS's message ids, with their latest receipt handles.
    pub(crate) outstanding: Arc<OutstandingDeliveries<String, String>>,
    queue: OnceCell<Queue>,
}

impl Source {
    pub(crate) fn new(options: SqsOptions, topic: &str) -> Self {
        Self {
            options: options.guarded(),
            topic: topic.to_owned(),
            outstanding: Arc::default(),
            queue: OnceCell::new(),
        }
    }

    pub(crate) async fn queue(&self) -> Result<&Queue, Failure> {
        let find = || async {
            let name = queue::name(&self.topic)?;
            Queue::find(&self.options.client, name).await
        };
        let found = timeout(REQUEST_TIMEOUT, self.queue.get_or_try_init(find)).await;
        found.map_err(|_| self.timed_out())?
    }

    pub(crate) async fn check_settings(&self) -> Result<(), Failure> {
        let check = settings::check(&self.options.client, self.queue().await?, Role::Subscriber);
        timeout(REQUEST_TIMEOUT, check)
            .await
            .map_err(|_| self.timed_out())?
    }

    fn timed_out(&self) -> Failure {
        Failure::Unavailable(format!(
            "SQS request for the topic {} timed out after {REQUEST_TIMEOUT:?}: check the network, and the endpoint of the client",
            self.topic
        ))
    }

    /// Deletes messages, which acknowledges them.
    pub(crate) async fn delete(&self, handles: &[String]) -> Result<(), Failure> {
        let deleted = join_all(handles.chunks(BATCH).map(|handles| self.delete_batch(handles))).await;
        deleted.into_iter().collect()
    }

    async fn delete_batch(&self, handles: &[String]) -> Result<(), Failure> {
        let queue = self.queue().await?;
        let entries = handles.iter().enumerate().map(|(number, handle)| {
            DeleteMessageBatchRequestEntry::builder()
                .id(number.to_string())
                .receipt_handle(handle)
                .build()
        });
        let entries: Result<Vec<_>, _> = entries.collect();
        let entries = entries.map_err(|error| Failure::Refused(error.to_string()))?;
        let delete = self.options.client.delete_message_batch();
        let delete = delete.queue_url(&queue.url).set_entries(Some(entries));
        let deleted = timeout(REQUEST_TIMEOUT, delete.send())
            .await
            .map_err(|_| self.timed_out())?;
        let deleted = deleted.map_err(|error| queue.failure(&error))?;
        match deleted.failed().first() {
            None => Ok(()),
            Some(failed) => Err(Failure::Unavailable(format!(
                "cannot delete a message from SQS, so it will be redelivered: {}",
                failed.message().unwrap_or(failed.code())
            ))),
        }
    }

    /// Extends the deadlines of at most [`BATCH`] deliveries. Ignores errors of individual deliveries,
    /// because their messages may have been acknowledged in the meantime.
    pub(crate) async fn extend(&self, handles: &[String]) -> Result<(), Failure> {
        let queue = self.queue().await?;
        let seconds = self.options.visibility_timeout();
        let entries = handles.iter().enumerate().map(|(number, handle)| {
            ChangeMessageVisibilityBatchRequestEntry::builder()
                .id(number.to_string())
                .receipt_handle(handle)
                .visibility_timeout(seconds)
                .build()
        });
        let entries: Result<Vec<_>, _> = entries.collect();
        let entries = entries.map_err(|error| Failure::Refused(error.to_string()))?;
        let extend = self.options.client.change_message_visibility_batch();
        let extend = extend.queue_url(&queue.url).set_entries(Some(entries));
        let extended = extend.send().await;
        extended.map(drop).map_err(|error| queue.failure(&error))
    }
}
