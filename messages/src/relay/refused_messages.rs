//! Refused messages, as operators see them.

use std::time::SystemTime;

use crate::message::Message;

/// A message that the broker has refused permanently. Later messages of its key wait behind it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedMessage {
    /// Identifies the message for operators.
    pub number: i64,
    /// The message that the relay tried to publish.
    pub message: Message,
    /// The broker's reason.
    pub reason: String,
    /// When it was refused.
    pub since: SystemTime,
}
