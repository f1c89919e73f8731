//! Messages through Google Pub/Sub.
//!
//! [`PubSubPublisher`] returns when Pub/Sub has stored a message for a subscription that keeps it.
//! [`PubSubSubscriber`] receives the messages of a subscription, those of each key in order, with
//! at-least-once delivery. Both use Google's own client.
//!
//! ```no_run
//! use unanimo_messages::{Publisher as _, Subscriber as _};
//! use unanimo_messages_pubsub::{PubSubOptions, PubSubPublisher, PubSubSubscriber};
//!
//! # async fn example(message: unanimo_messages::Message) -> Result<(), Box<dyn std::error::Error>> {
//! let options = PubSubOptions::new("shop-project", "europe-west3");
//! let publisher = PubSubPublisher::new(options.clone());
//! publisher.publish(&message).await?;
//!
//! let mut orders = PubSubSubscriber::new(options, "orders", "billing-orders");
//! let delivery = orders.receive().await?;
//! orders.acknowledge(vec![delivery.receipt]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Left out: creating topics (the operator's task), and push subscriptions.
//!
//! A service usually hands the publisher to a `Relay` and the subscriber to a `Consumer`, both of
//! `unanimo-messages`. The repository's `docs/reference/pubsub.md` says what Pub/Sub must provide, and how to
//! operate it.

#![allow(
    clippy::result_large_err,
    reason = "an unreadable message is smaller than a readable one"
)]

mod attributes;
mod connection;
mod options;
mod publisher;
mod reader;
mod settings;
mod subscriber;

pub use options::PubSubOptions;
pub use publisher::PubSubPublisher;
pub use reader::PubSubReceipt;
pub use subscriber::PubSubSubscriber;
