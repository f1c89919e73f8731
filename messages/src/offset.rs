//! The position of a message in a partitioned log, such as a topic of Kafka.

use serde::{Deserialize, Serialize};

/// The position of a delivery in a partition, which [`Inbox::once`](crate::Inbox::once) stores with the
/// message's effects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offset {
    /// Only this consumer's inbox stores the offset: a handler may mark the message in other inboxes, too.
    pub(crate) consumer: String,
    pub(crate) log: String,
    /// The offset after the previous message. Offsets have gaps, for example after a compaction of the log.
    pub(crate) from: i64,
    /// The offset after this message.
    pub(crate) next: i64,
}
