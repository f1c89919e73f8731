//! The options, topic and group of a subscription.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use unanimo_messages::OffsetStore;

use crate::KafkaOptions;

#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) options: KafkaOptions,
    pub(crate) topic: String,
    pub(crate) group: String,
    /// None if the offsets are only in Kafka.
    pub(crate) offsets: Option<Arc<OffsetStore>>,
    /// Whether this subscriber has seen committed offsets of its group, or has received a record. If they are missing afterwards, the broker has lost them.
    pub(crate) has_subscribed: AtomicBool,
}
