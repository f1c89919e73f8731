//! Messages that are sent and consumed in the transactions of a service's database.
//!
//! The readme is the manual.

#![allow(
    clippy::result_large_err,
    reason = "an unreadable message is smaller than a readable one"
)]

#[cfg(feature = "broker")]
pub mod broker;
mod cloud_events;
mod consumer;
mod copied_tables;
mod dead_letters;
mod gauge_share;
mod inbox;
#[cfg(all(test, any(feature = "mariadb", feature = "postgres")))]
#[allow(clippy::unwrap_used)]
#[path = "../tests/brokers/log.rs"]
mod log;
mod message;
mod outage;
mod outbox;
mod publisher;
mod raw_message;
#[cfg(any(feature = "mariadb", feature = "postgres"))]
mod relay;
#[cfg(feature = "sagas")]
pub mod saga;
mod subscriber;

/// For the project's other crates.
#[doc(hidden)]
pub mod border {
    pub use unanimo_trace::FailureLog;

    pub use unanimo_core::trim_secret;

    pub use crate::dead_letters::to_micros;
}

pub use bytes::Bytes;
pub use consumer::{Consumer, ConsumerOptions, MessageHandler, consumer_tables, create_consumer_tables};
pub use dead_letters::{DeadLetter, DeadLetterError, DeadLetters};
#[cfg(feature = "transactions")]
pub use inbox::HANDLED;
pub use inbox::{Inbox, Mark, OffsetStore};
pub use message::{Message, Offset};
pub use outbox::{Event, EventWithHeaders, MAX_CHARACTERS, MAX_PAYLOAD, Outbox, SendError};
pub use publisher::{PublishError, Publisher};
pub use raw_message::RawMessage;
#[cfg(any(feature = "mariadb", feature = "postgres"))]
pub use relay::{Refusals, RefusedMessage, Relay, RelayError, RelayOptions};
pub use subscriber::{Delivery, SubscribeError, Subscriber, Unreadable};
pub use unanimo_sql::{BoxError, Column, Connection, Database, Dialect, Row, Sql, Value};
#[cfg(feature = "tokio-postgres")]
pub use unanimo_sql::{CachingClient, StatementCache};
#[cfg(feature = "mariadb")]
pub use unanimo_sql::{MariaDbConnection, MariaDbConnector};
#[cfg(feature = "postgres")]
pub use unanimo_sql::{PostgresConnection, PostgresConnector};
