//! The interface to a broker that delivers messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use thiserror::Error;

use crate::message::Message;

/// A subscription at a broker, which delivers each message at least once. It reconnects automatically.
pub trait Subscriber: Send + 'static {
    /// Identifies a delivery for the broker.
    type Receipt: Send + Sync + 'static;

    /// Waits for the next delivery. Cancel-safe.
    ///
    /// # Errors
    ///
    /// See [`SubscribeError`]. The next call retries.
    fn receive(&mut self) -> impl Future<Output = Result<Delivery<Self::Receipt>, SubscribeError>> + Send;

    /// Acknowledges messages whose effects are committed, or which are stored as dead letters. The caller
    /// passes at least one receipt. After an error the broker redelivers some of the messages, and the inbox
    /// detects the duplicates.
    ///
    /// # Errors
    ///
    /// The first [`SubscribeError`]. Some of the messages may be acknowledged nevertheless.
    fn acknowledge(
        &mut self,
        receipts: Vec<Self::Receipt>,
    ) -> impl Future<Output = Result<(), SubscribeError>> + Send;

    /// Ends the subscription, and waits until the broker can give its messages to other subscribers. A
    /// [`Consumer`](crate::Consumer) calls this when it stops. Dropping the subscriber does not wait, so the
    /// process may exit before the subscription has ended.
    fn close(self) -> impl Future<Output = ()> + Send
    where
        Self: Sized,
    {
        async move { drop(self) }
    }
}

/// A delivered message.
#[derive(Debug)]
pub struct Delivery<R> {
    /// The parsed message, or the raw delivery if it is unreadable.
    pub message: Result<Message, Unreadable>,
    /// Acknowledges the delivery, with [`Subscriber::acknowledge`].
    pub receipt: R,
}

/// A message without a required attribute, from a producer with other conventions.
#[derive(Clone, Debug, Default, Error, PartialEq, Eq)]
#[error("the message is unreadable: {reason}")]
pub struct Unreadable {
    /// Describes the missing or invalid part.
    pub reason: String,
    /// Identifies the message: the broker's own id or position.
    pub id: String,
    /// The topic from which it came.
    pub topic: String,
    /// The key by which the broker has ordered it, if any.
    pub key: Option<String>,
    /// Its headers, named as in [`Message::headers`](Message#structfield.headers).
    pub headers: BTreeMap<String, String>,
    /// The message's body, as it arrived.
    pub payload: Bytes,
}

/// No message can be received.
#[derive(Debug, Error)]
pub enum SubscribeError {
    /// The broker cannot be reached. The subscription reconnects.
    #[error("the broker is unavailable: {reason}")]
    Unavailable {
        /// The cause and its remedy.
        reason: String,
    },
    /// The broker refuses the subscription: there is no such queue, or no permission.
    #[error("the broker refuses the subscription: {reason}")]
    Refused {
        /// The cause and its remedy.
        reason: String,
    },
}
