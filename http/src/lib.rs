//! Idempotency keys for HTTP: a layer for tower and axum that replays the stored response when a client
//! retries a request.
//!
//! The readme is the manual.

mod cipher;
mod fingerprint;
mod handling;
mod identity;
mod layer;
mod options;
mod refusal;
mod request_locks;
mod request_log;
mod response;
mod store;
mod transaction;

pub use identity::Caller;
pub use layer::{Idempotency, IdempotencyService};
pub use options::IdempotencyOptions;
pub use store::{create_tables, tables};
pub use transaction::{NoTransaction, Transaction};
pub use unanimo_core::IdempotencyKey;
pub use unanimo_messages::{BoxError, Connection, Database, Dialect};
#[cfg(feature = "mariadb")]
pub use unanimo_messages::{MariaDbConnection, MariaDbConnector};
#[cfg(feature = "postgres")]
pub use unanimo_messages::{PostgresConnection, PostgresConnector};
