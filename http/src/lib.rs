//! Idempotency keys for HTTP: a layer for tower and axum that runs a request once, and replays its response
//! to each retry.
//!
//! A client whose request has timed out cannot know whether the request took effect. So it sends the request
//! again, with the same `Idempotency-Key` header. The layer [`Idempotency`] begins an SQL transaction in the
//! service's database, locks the key, and lends the [`Transaction`] to the handler. The handler's changes,
//! its response and the key then commit together. After a crash the retry either finds the stored response,
//! or finds nothing and runs the handler. The layer needs no coordinator.
//!
//! # Example
//!
//! With the feature `postgres`:
//!
//! ```no_run
//! use axum::extract::Path;
//! use axum::http::StatusCode;
//! use axum::{Router, routing::post};
//! use unanimo_http::{
//!     BoxError, Caller, Database as _, Idempotency, PostgresConnection, PostgresConnector, Transaction,
//!     create_tables,
//! };
//!
//! /// The extension that the service's authentication adds to a request.
//! #[derive(Clone)]
//! struct Account(String);
//!
//! async fn order(sql: Transaction<PostgresConnection>, Path(item): Path<String>) -> StatusCode {
//!     let take = "update stock set number = number - 1 where item = $1 and number > 0";
//!     match sql.execute(take, &[&item]).await {
//!         Ok(1) => StatusCode::CREATED,
//!         Ok(_) => StatusCode::CONFLICT,
//!         Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
//!     }
//! }
//!
//! /// The caller wraps this router in the layer that authenticates requests.
//! async fn router() -> Result<Router, BoxError> {
//!     let database = PostgresConnector::new("postgres://shop@localhost/shop", None).await?;
//!     create_tables(&mut database.connect().await?).await?;
//!     let caller = Caller::new(|request| Some(request.extensions.get::<Account>()?.0.clone()));
//!     let orders = Router::new().route("/orders/{item}", post(order));
//!     Ok(orders.layer(Idempotency::new(database, caller)))
//! }
//! ```
//!
//! # What it promises
//!
//! - A retry gets the stored status, headers and body, for a day by default. A concurrent duplicate waits for
//!   the first request, and gets 409 if that takes too long.
//! - Another request with the same key gets 422, and its handler does not run. Each [`Caller`] has its own
//!   keys.
//! - If the handler answers with 4xx or 5xx, panics or is too slow, its changes are rolled back. A 5xx
//!   response is not stored, so a retry runs the handler again.
//!
//! # What it leaves out
//!
//! Only the changes in the lent transaction happen once. To have an effect elsewhere, the handler sends a
//! message in that transaction with `unanimo-messages`, or passes an idempotency key on. Requests with a safe
//! method, such as GET, pass unchanged. The layer does not authenticate callers.
//!
//! # Features
//!
//! | Feature | The handler takes |
//! |---|---|
//! | `postgres` | `Transaction<PostgresConnection>` |
//! | `mariadb` | `Transaction<MariaDbConnection>`, for MariaDB and MySQL |
//! | `sqlx`, `sqlx08` | `Transaction<sqlx::PgConnection>` |
//!
//! The repository's `docs/guides/http-keys.md` is the guide.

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
pub use unanimo_messages::{BoxError, Connection, Database, Dialect};
#[cfg(feature = "mariadb")]
pub use unanimo_messages::{MariaDbConnection, MariaDbConnector};
#[cfg(feature = "postgres")]
pub use unanimo_messages::{PostgresConnection, PostgresConnector};
pub use unanimo_values::IdempotencyKey;
