//! The options, topic and group of a subscription.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::mpsc;
use unanimo_messages::OffsetStore;

use crate::KafkaOptions;

#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) options: KafkaOptions,
    pub(crate) topic: String,
    pub(crate) group: String,
    /// None if the offsets are only in Kafka.
    pub(crate) offsets: Option<Arc<OffsetStore>>,
    /// Whether this subscriber has seen committed offsets of its group, or has received a record. If the offsets are missing afterwards,
    /// the broker has lost them.
    pub(crate) has_subscribed: AtomicBool,
    /// Each member keeps a clone until it has left the group, so the channel closes when all have left.
    pub(crate) membership: mpsc::Sender<Infallible>,
}
