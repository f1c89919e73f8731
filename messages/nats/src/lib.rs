//! Messages through NATS JetStream.
//!
//! [`NatsPublisher`] returns when a stream has stored a message. [`NatsSubscriber`] reads a stream through a
//! durable pull consumer, in the order of the stream, with at-least-once delivery. Both connect at their
//! first use, and reconnect after a lost connection.
//!
//! ```no_run
//! use unanimo_messages::{Publisher as _, Subscriber as _};
//! use unanimo_messages_nats::{NatsOptions, NatsPublisher, NatsSubscriber};
//!
//! # async fn example(message: unanimo_messages::Message) -> Result<(), Box<dyn std::error::Error>> {
//! let options = NatsOptions::new("tls://shop:secret@broker.example");
//! let publisher = NatsPublisher::new(options.clone());
//! publisher.publish(&message).await?;
//!
//! let mut orders = NatsSubscriber::new(options, "orders", "billing");
//! let delivery = orders.receive().await?;
//! orders.acknowledge(vec![delivery.receipt]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The publisher refuses a stream whose settings lose confirmed messages. The subscriber stops if unread
//! messages have expired.
//!
//! Left out: the creation of streams, which is the operator's task, and sharing a topic between the processes
//! of a service, which would process its messages out of order.
//!
//! A service usually hands the publisher to a `Relay` and the subscriber to a `Consumer`, both of
//! `unanimo-messages`. The repository's `docs/reference/nats.md` says what NATS must provide, and how to
//! operate it.

#![allow(
    clippy::result_large_err,
    reason = "an unreadable message is smaller than a readable one"
)]

mod consumer;
mod credentials;
mod headers;
mod lease;
mod loss;
mod options;
mod publisher;
mod reader;
mod request;
mod session;
mod source;
mod stream;
mod subscriber;

pub use options::NatsOptions;
pub use publisher::NatsPublisher;
pub use source::NatsReceipt;
pub use subscriber::NatsSubscriber;
#[doc(inline)]
pub use unanimo_messages::broker::Start;
