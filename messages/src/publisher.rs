//! The interface for publishing to a broker.

use thiserror::Error;

use crate::message::Message;

/// A connection for publishing to a broker. It reconnects automatically.
pub trait Publisher: Send + Sync + 'static {
    /// Checks the address and the options without connecting, so that a relay with a wrong one does not
    /// start.
    ///
    /// # Errors
    ///
    /// No message could ever be published. The text has the remedy.
    fn check(&self) -> Result<(), String> {
        Ok(())
    }

    /// Sends a message, and returns when the broker has confirmed that it is stored and has a destination.
    /// Calls run concurrently, but at most one for each key, so that the messages of a key keep their order.
    ///
    /// # Errors
    ///
    /// See [`PublishError`]: the caller may retry after any of them.
    fn publish(&self, message: &Message) -> impl Future<Output = Result<(), PublishError>> + Send;
}

/// The broker has not confirmed a message.
#[derive(Debug, Error)]
pub enum PublishError {
    /// The broker cannot be reached, is full, did not answer, or lacks the queue. The message itself is not
    /// at fault, and may have been stored.
    #[error("the broker is unavailable: {reason}")]
    Unavailable {
        /// The cause and its remedy.
        reason: String,
    },
    /// The broker refuses this message permanently, for example because it is too large. Other messages can
    /// be sent.
    #[error("the broker refuses the message: {reason}")]
    Refused {
        /// The cause and its remedy.
        reason: String,
    },
}
