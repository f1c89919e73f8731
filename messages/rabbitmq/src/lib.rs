//! Messages through RabbitMQ, over AMQP 0.9.1.
//!
//! [`RabbitMqPublisher`] confirms a message once all its queues have stored it. [`RabbitMqSubscriber`]
//! consumes a queue, with at-least-once delivery. Both connect at their first use, and reconnect after a lost
//! connection.
//!
//! ```no_run
//! use unanimo_messages::{Publisher as _, Subscriber as _};
//! use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqPublisher, RabbitMqSubscriber};
//!
//! # async fn example(message: unanimo_messages::Message) -> Result<(), Box<dyn std::error::Error>> {
//! let options = RabbitMqOptions::new("amqps://shop:secret@broker.example/shop");
//! let publisher = RabbitMqPublisher::new(options.clone())?;
//! publisher.publish(&message).await?;
//!
//! let mut orders = RabbitMqSubscriber::new(options, "orders")?;
//! let delivery = orders.receive().await?;
//! orders.acknowledge(vec![delivery.receipt]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Both declare a missing queue, and refuse one that can lose or reorder messages. Left out: exchanges and
//! bindings, which are the operator's task.
//!
//! A service usually hands the publisher to a `Relay` and the subscriber to a `Consumer`, both of
//! `unanimo-messages`. The repository's `docs/reference/rabbitmq.md` says what RabbitMQ must provide, and how
//! to operate it.

#![allow(
    clippy::result_large_err,
    reason = "an unreadable message is smaller than a readable one"
)]

mod connection;
mod failure;
mod options;
mod properties;
mod publisher;
mod queue;
mod sockets;
mod subscriber;
mod target;

pub use options::RabbitMqOptions;
pub use publisher::RabbitMqPublisher;
pub use subscriber::{RabbitMqReceipt, RabbitMqSubscriber};
pub use target::UrlError;
