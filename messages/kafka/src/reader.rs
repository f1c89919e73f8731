//! The task of a subscription: reads partitions, and commits offsets.

use std::convert::Infallible;
use std::time::Duration;

use tokio::select;
use tokio::time::{Instant, sleep, timeout_at};
use unanimo_messages::broker::{DeliverySender, Failure, prefetch_limit};
use unanimo_messages::{Delivery, Message};

use crate::member::Member;
use crate::progress::KafkaReceipt;
use crate::record;
use crate::source::Source;

/// Retry delay after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Interval of offset commits. After a crash, messages acknowledged since the last commit are redelivered.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Reader {
    source: Source,
    deliveries: DeliverySender<KafkaReceipt>,
}

impl Reader {
    pub(crate) fn new(source: Source, deliveries: DeliverySender<KafkaReceipt>) -> Self {
        Self { source, deliveries }
    }

    /// Runs until the subscriber is dropped.
    pub(crate) async fn run(self) {
        loop {
            let Err(failure) = self.follow().await;
            if self.deliveries.send(Err(failure.into())).await.is_err() {
                return;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Delivers messages until an error occurs.
    async fn follow(&self) -> Result<Infallible, Failure> {
        let member = Member::join(&self.source).await?;
        select! {
            failure = member.monitor_connections() => Err(failure),
            ended = self.read(&member) => ended,
        }
    }

    async fn read(&self, member: &Member<'_>) -> Result<Infallible, Failure> {
        let limit = prefetch_limit(self.source.options.prefetch);
        let mut next_commit = Instant::now() + COMMIT_INTERVAL;
        loop {
            if Instant::now() >= next_commit {
                member.commit().await?;
                member.rewind().await?;
                next_commit = Instant::now() + COMMIT_INTERVAL;
            }
            let room = timeout_at(next_commit, member.progress.held.room(limit)).await;
            let records = if room.is_ok() {
                let wait = next_commit.saturating_duration_since(Instant::now());
                member.poll(wait).await?
            } else {
                member.poll_without_messages().await?
            };
            for record in records {
                let bytes = record.value.as_ref().map_or(0, |value| value.len());
                let offset = member.stored_offset(&record);
                let position = (record.partition, record.offset);
                let receipt = member
                    .progress
                    .deliver(position, record::fingerprint(&record), bytes);
                // Skips a message that is redelivered while a handler works on it.
                let Some(receipt) = receipt else {
                    continue;
                };
                let message = record::read(&record).map(|message| Message { offset, ..message });
                // An error means that the subscriber was dropped, which ends this task.
                let _ = self.deliveries.send(Ok(Delivery { message, receipt })).await;
            }
        }
    }
}
