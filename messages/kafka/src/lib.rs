//! Messages through Kafka.
//!
//! [`KafkaPublisher`] returns when all in-sync replicas have a message. [`KafkaSubscriber`] is a member of a
//! consumer group with at-least-once delivery: a message is redelivered until it is acknowledged, or until
//! its offset is stored in the same transaction as its effects. Publisher and subscriber connect on first
//! use, and reconnect after a lost connection.
//!
//! ```no_run
//! use unanimo_messages::{Database, Inbox, Publisher as _, Subscriber as _};
//! use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber};
//!
//! # async fn example(message: unanimo_messages::Message, database: impl Database) -> Result<(), Box<dyn std::error::Error>> {
//! let mut options = KafkaOptions::new("broker1.example:9093, broker2.example:9093");
//! options.user = Some("shop".to_owned());
//! options.password_file = Some("/run/secrets/kafka".into());
//! let publisher = KafkaPublisher::new(options.clone());
//! publisher.publish(&message).await?;
//!
//! let inbox = Inbox::new("billing");
//! let mut orders = KafkaSubscriber::with_offsets(options, "orders", "billing", inbox.offsets(database));
//! let delivery = orders.receive().await?;
//! // A transaction with `inbox.once` and the effects.
//! orders.acknowledge(vec![delivery.receipt]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Left out: the creation of topics, which is the operator's task, and Kafka's own transactions, which cannot
//! include a service's database.
//!
//! A service usually hands the publisher to a `Relay` and the subscriber to a `Consumer`, both of
//! `unanimo-messages`. The repository's `docs/reference/kafka.md` says what Kafka must provide, and how to
//! operate it.

#![allow(
    clippy::result_large_err,
    reason = "an unreadable message is smaller than a readable one"
)]

mod client;
mod failure;
mod layout;
mod member;
mod native;
mod offsets;
mod options;
mod progress;
mod publisher;
mod record;
mod start;
mod subscriber;
mod token;
mod topic;

pub use options::{KafkaOptions, SaslMechanism};
pub use progress::KafkaReceipt;
pub use publisher::KafkaPublisher;
pub use subscriber::KafkaSubscriber;
pub use token::{Token, TokenProvider};
#[doc(inline)]
pub use unanimo_messages::broker::Start;
