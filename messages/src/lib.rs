//! Messages that are sent and consumed in the transactions of a service's database.
//!
//! A service that changes its data and then publishes a message may crash in between, and the message is
//! never sent. A service that handles a message and then acknowledges it may crash in between, and the
//! message takes effect twice. This crate closes both gaps with tables in the service's own PostgreSQL,
//! MariaDB or MySQL database. It needs no coordinator.
//!
//! - An [`Outbox`] writes a message in the SQL transaction that changes the data, so both commit or neither
//!   does. A `Relay` then sends it to the broker, and deletes it once the broker has confirmed it.
//! - An [`Inbox`] stores a *mark* for each message in the SQL transaction of the message's effects, and so
//!   recognises a redelivery. A [`Consumer`] receives messages, runs the handler, and acknowledges them.
//! - A message whose handler keeps failing becomes a [dead letter](DeadLetters), which blocks only its key.
//! - A saga (module `saga`) runs a sequence of transactions through an outbox and an inbox, and compensates
//!   the earlier ones if a later one fails.
//!
//! # Example
//!
//! A shop announces its orders, and a billing service bills each one once. With the feature `postgres`:
//!
//! ```no_run
//! use unanimo_messages::{
//!     BoxError, Connection as _, Consumer, Database as _, Event, Inbox, Message, Outbox, PostgresConnection,
//!     PostgresConnector, Publisher, Relay, RelayOptions, Subscriber, create_consumer_tables,
//! };
//!
//! const SHOP: &str = "postgres://shop@localhost/shop";
//!
//! /// Sends the shop's committed messages, for as long as the caller keeps the relay.
//! async fn start_shop(broker: impl Publisher) -> Result<Relay, BoxError> {
//!     let database = PostgresConnector::new(SHOP, None).await?;
//!     Outbox::create_tables(&mut database.connect().await?).await?;
//!     Ok(Relay::start(RelayOptions::new(SHOP, "shop"), broker).await?)
//! }
//!
//! /// Stores an order and its message in one transaction.
//! async fn place_order(sql: &mut PostgresConnection, order: &str) -> Result<(), BoxError> {
//!     sql.begin().await?;
//!     sql.execute("insert into orders values ($1)", &[&order]).await?;
//!     let event = Event { key: order, kind: "OrderPlaced", payload: b"{}" };
//!     Outbox::new("orders").send(sql, event).await?;
//!     sql.commit().await
//! }
//!
//! /// Runs in a transaction that the consumer commits together with the message's mark.
//! async fn bill(sql: &mut PostgresConnection, message: Message) -> Result<(), BoxError> {
//!     sql.execute("insert into bills values ($1)", &[&message.key]).await?;
//!     Ok(())
//! }
//!
//! async fn run_billing(orders: impl Subscriber, stop: impl Future<Output = ()>) -> Result<(), BoxError> {
//!     let database = PostgresConnector::new("postgres://billing@localhost/billing", None).await?;
//!     create_consumer_tables(&mut database.connect().await?).await?;
//!     Consumer::new(Inbox::new("billing"), orders, database).run_in_transaction(bill, stop).await;
//!     Ok(())
//! }
//! ```
//!
//! The [`Publisher`] and the [`Subscriber`] come from the crate of the broker: `unanimo-messages-kafka`,
//! `-nats`, `-pubsub`, `-rabbitmq`, `-redis` or `-sqs`. `unanimo-messages-webhooks` has a subscriber for
//! webhooks.
//!
//! # What it promises
//!
//! - A message is sent only if its transaction has committed, and then at least once, always with the same
//!   id.
//! - The messages of one key reach the broker in the order of their commits, and are handled in that order.
//! - A message takes effect once in the consumer's database, if its copies arrive within the inbox's
//!   [window](Inbox::window), which is seven days by default.
//!
//! # What it leaves out
//!
//! Messages of different keys have no order. A handler's effects outside its database, such as a call to
//! another service, may be repeated. A failover to an asynchronous standby can undo a transaction whose
//! message was already sent or acknowledged.
//!
//! # Features
//!
//! A service compiles only the drivers that it enables.
//!
//! | Feature | Adds |
//! |---|---|
//! | `postgres` | `PostgresConnector`, and the relay for PostgreSQL; includes `tokio-postgres` |
//! | `mariadb` | `MariaDbConnector`, and the relay for MariaDB and MySQL; includes `mysql_async` |
//! | `tokio-postgres`, `mysql_async`, `sqlx`, `sqlx08` | [`Sql`] for the transactions of that driver |
//! | `sagas` | the module `saga` |
//! | `transactions` | `Inbox::submit`, which handles a message in a distributed transaction |
//! | `otlp` | OpenTelemetry spans for handlers |
//!
//! The repository's manual has guides to each part: `docs/guides/outbox.md`, `consumers.md` and `sagas.md`.
//! `docs/reference/messages.md` lists the commands, options and limits.

#![allow(
    clippy::result_large_err,
    reason = "an unreadable message is smaller than a readable one"
)]

#[cfg(feature = "broker")]
#[doc(hidden)]
pub mod broker;
mod cloud_events;
mod consumer;
mod copied_tables;
mod dead_letters;
mod gauge_share;
mod inbox;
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
#[doc(hidden)]
pub use unanimo_sql::redact::secret_file;
#[doc(hidden)]
pub use unanimo_sql::spelling::recognize as recognize_database;
pub use unanimo_sql::{BoxError, Column, Connection, Database, Dialect, Row, Sql, Value};
#[cfg(feature = "tokio-postgres")]
pub use unanimo_sql::{CachingClient, StatementCache};
#[cfg(feature = "mariadb")]
pub use unanimo_sql::{MariaDbConnection, MariaDbConnector};
#[cfg(feature = "postgres")]
pub use unanimo_sql::{PostgresConnection, PostgresConnector};
