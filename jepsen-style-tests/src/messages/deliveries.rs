//! Counts the deliveries of a broker, including those to processes that are killed.
//!
//! The inbox's marks cannot provide this count: they record a repeated delivery only if its transaction
//! commits, and a distributed transaction aborts when its message is a duplicate.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};

use unanimo_harness::EventLog;
use unanimo_messages::{Delivery, SubscribeError, Subscriber};

use super::setup::Role;

/// A subscription that records each delivery in a file.
pub(super) struct RecordingSubscriber<S> {
    subscriber: S,
    deliveries: EventLog,
}

impl<S> RecordingSubscriber<S> {
    /// Wraps `subscriber`, and appends its deliveries to this consumer's file.
    pub(super) fn new(subscriber: S, folder: &Path, consumer: Role) -> io::Result<Self> {
        let deliveries = EventLog::open(&file_of(folder, consumer))?;
        Ok(Self {
            subscriber,
            deliveries,
        })
    }
}

impl<S: Subscriber> Subscriber for RecordingSubscriber<S> {
    type Receipt = S::Receipt;

    async fn receive(&mut self) -> Result<Delivery<S::Receipt>, SubscribeError> {
        let delivery = self.subscriber.receive().await?;
        if let Ok(message) = &delivery.message {
            let line = format!("{} {}", message.topic, message.id);
            if let Err(error) = self.deliveries.append(&line) {
                tracing::error!(%error, "delivery not recorded");
            }
        }
        Ok(delivery)
    }

    async fn acknowledge(&mut self, receipts: Vec<S::Receipt>) -> Result<(), SubscribeError> {
        self.subscriber.acknowledge(receipts).await
    }

    async fn close(self) {
        self.subscriber.close().await;
    }
}

/// The number of messages that were delivered more than once, to any process.
pub(super) fn count_repeated(folder: &Path) -> io::Result<u64> {
    let (mut delivered, mut repeated) = (HashSet::new(), HashSet::new());
    for consumer in Role::CONSUMERS {
        for line in EventLog::read(&file_of(folder, consumer))? {
            if !delivered.insert(line.clone()) {
                repeated.insert(line);
            }
        }
    }
    Ok(repeated.len() as u64)
}

fn file_of(folder: &Path, consumer: Role) -> PathBuf {
    folder.join(format!("{consumer}.deliveries"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_message_counts_once_however_often_and_wherever_it_was_repeated() {
        let folder = tempfile::tempdir().unwrap();
        let [one, other] = Role::CONSUMERS.map(|consumer| file_of(folder.path(), consumer));
        fs::write(one, "orders 1\norders 2\norders 2\norders 2\n").unwrap();
        fs::write(other, "orders 1\norders 3\nshipments 3\n").unwrap();
        assert_eq!(count_repeated(folder.path()).unwrap(), 2);
    }
}
