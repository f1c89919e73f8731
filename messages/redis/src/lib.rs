//! Messages through Redis streams.
//!
//! [`RedisPublisher`] returns when a stream has stored a message. [`RedisSubscriber`] reads a stream as a
//! consumer group, in the order of the stream, with at-least-once delivery. Both connect at their first use,
//! and reconnect after a lost connection.
//!
//! ```no_run
//! use unanimo_messages::{Publisher as _, Subscriber as _};
//! use unanimo_messages_redis::{RedisOptions, RedisPublisher, RedisSubscriber};
//!
//! # async fn example(message: unanimo_messages::Message) -> Result<(), Box<dyn std::error::Error>> {
//! let options = RedisOptions::new("rediss://shop:secret@broker.example");
//! let publisher = RedisPublisher::new(options.clone());
//! publisher.publish(&message).await?;
//!
//! let mut orders = RedisSubscriber::new(options, "orders", "billing");
//! let delivery = orders.receive().await?;
//! orders.acknowledge(vec![delivery.receipt]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Durability
//!
//! The publisher needs a server with `appendonly yes`, `appendfsync always`, and no eviction policy
//! `allkeys-*`. Until then messages wait in the outbox, as they do while the server is full. After a
//! failover, messages that were not replicated yet are missing.
//!
//! This crate never trims a stream: consumed messages stay until the operator removes them with `XTRIM`. If
//! that removes unconsumed ones, the subscriber stops, and names the command that lets it continue.
//!
//! Left out: Redis Cluster, Sentinel, and sharing a topic between the processes of a service, which would
//! process its messages out of order.
//!
//! A service usually hands the publisher to a `Relay` and the subscriber to a `Consumer`, both of
//! `unanimo-messages`. The repository's `docs/reference/redis.md` says what Redis must provide, and how to
//! operate it.

#![allow(
    clippy::result_large_err,
    reason = "an unreadable message is smaller than a readable one"
)]

mod entry;
mod options;
mod publisher;
mod reader;
mod scripts;
mod session;
mod settings;
mod source;
mod subscriber;

pub use options::RedisOptions;
pub use publisher::RedisPublisher;
pub use source::RedisReceipt;
pub use subscriber::RedisSubscriber;
#[doc(inline)]
pub use unanimo_messages::broker::Start;
