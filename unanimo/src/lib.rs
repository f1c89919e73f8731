//! Transactions across services: all of them commit their part, or none does.
//!
//! This is the one crate that a service names, with features for its database and its broker:
//! `features = ["postgres"]`. It re-exports the crates `unanimo-*`, so their types are the same as these.
//!
//! # A whole program
//!
//! A wallet on PostgreSQL takes part in transactions, and a caller runs one. Real ones name several services.
//! Start a cluster with `unanimo dev` first.
//!
//! ```no_run
//! use unanimo::postgres::{Postgres, Sql};
//! use unanimo::{BoxError, Cluster, Outcome, Participant, Vote};
//!
//! async fn debit(sql: &mut Sql, (account, cents): (String, i64)) -> Result<Vote, BoxError> {
//!     let update = "update accounts set cents = cents - $2 where name = $1 and cents >= $2 returning cents";
//!     Ok(match sql.query_opt(update, &[&account, &cents]).await? {
//!         Some(row) => Vote::yes(row.get::<_, i64>(0)),
//!         None => Vote::no("insufficient funds"),
//!     })
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), BoxError> {
//!     let cluster = Cluster::from_env()?;
//!
//!     // The service.
//!     let options = cluster.participant("wallet", "127.0.0.1:7201")?;
//!     let wallet = Postgres::connect("postgres://localhost/wallet", &options).await?.on("debit", debit);
//!     let wallet = Participant::spawn(options, wallet).await?;
//!
//!     // The caller. However often it runs with this key, the money moves once.
//!     let rent = cluster.client()?.transaction("rent-1").call("wallet", "debit", ("ann", 600));
//!     match rent.run().await? {
//!         Outcome::Committed(done) => println!("{} cents are left", done.result::<i64>("wallet")?),
//!         Outcome::Refused(refused) => println!("{refused}"),
//!         Outcome::Failed(failure) => println!("try again later: {failure}"),
//!     }
//!
//!     Ok(wallet.shutdown_after(tokio::signal::ctrl_c()).await?)
//! }
//! ```
//!
//! In a test, `TestCluster::start().await?` takes the place of `Cluster::from_env()?` and of `unanimo dev`.
//!
//! # Features
//!
//! A service compiles only what it turns on. Each of these adds the module of its name:
//!
//! | Features | For |
//! |---|---|
//! | `client`, the default | running transactions |
//! | `postgres`, `sqlx`, `sqlx08`, `mariadb` | taking part in them, on this database |
//! | `participant`, `testkit` | taking part with a store of your own, and testing that |
//! | `messages` | an outbox, its relay, and consumers |
//! | `kafka`, `nats`, `pubsub`, `rabbitmq`, `redis`, `sqs`, `webhooks` | messages through this broker |
//! | `http-keys` | `Idempotency-Key` for a service's own HTTP API |
//!
//! `axum` and `reqwest` are for interactive calls over HTTP, `tls` is for a cluster with certificates, and
//! `test` adds `TestCluster`. `docs/reference/crates.md` has all features.

#[cfg(feature = "client")]
mod cluster;
#[cfg(feature = "test")]
mod test_cluster;

#[cfg(feature = "client")]
pub use cluster::{Cluster, ClusterError};
#[cfg(feature = "test")]
pub use test_cluster::TestCluster;
#[cfg(feature = "client")]
pub use unanimo_client::{
    self as client, Client, Committed, Credentials, Failure, InteractiveTransaction, KeyStatus, Outcome,
    Refused, SubmitError,
};
pub use unanimo_core::{Cause, IdempotencyKey, Operation, TransactionId, Vote};
#[cfg(feature = "http-keys")]
pub use unanimo_http as http_keys;
#[cfg(feature = "mariadb")]
pub use unanimo_mariadb as mariadb;
#[cfg(feature = "messages")]
pub use unanimo_messages as messages;
#[cfg(feature = "kafka")]
pub use unanimo_messages_kafka as kafka;
#[cfg(feature = "nats")]
pub use unanimo_messages_nats as nats;
#[cfg(feature = "pubsub")]
pub use unanimo_messages_pubsub as pubsub;
#[cfg(feature = "rabbitmq")]
pub use unanimo_messages_rabbitmq as rabbitmq;
#[cfg(feature = "redis")]
pub use unanimo_messages_redis as redis;
#[cfg(feature = "sqs")]
pub use unanimo_messages_sqs as sqs;
#[cfg(feature = "webhooks")]
pub use unanimo_messages_webhooks as webhooks;
#[cfg(feature = "participant")]
pub use unanimo_participant::{
    self as participant, Enlistment, JoinLayer, Participant, ParticipantOptions, ServerHandle,
};
#[cfg(feature = "postgres")]
pub use unanimo_postgres as postgres;
#[cfg(feature = "sqlx")]
pub use unanimo_postgres_sqlx as sqlx;
#[cfg(feature = "sqlx08")]
pub use unanimo_postgres_sqlx08 as sqlx08;
#[cfg(feature = "testkit")]
pub use unanimo_testkit as testkit;

/// Any error, as operations and message handlers return it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
