//! Lets a service that uses sqlx 0.9 with PostgreSQL take part in Unanimo transactions.
//!
//! ```no_run
//! use serde::Deserialize;
//! use unanimo_participant::{Participant, ParticipantOptions};
//! use unanimo_postgres_sqlx::{Postgres, Vote};
//!
//! #[derive(Deserialize)]
//! struct Order { id: i64, item: String }
//!
//! # async fn example(options: ParticipantOptions) -> Result<(), Box<dyn std::error::Error>> {
//! let url = "postgres://orders@db.example/shop";
//! let orders = Postgres::connect(url, &options).await?.on("place", async |sql, order: Order| {
//!     sqlx::query("insert into orders values ($1, $2)").bind(order.id).bind(order.item).execute(sql).await?;
//!     Ok(Vote::Yes)
//! });
//! let participant = Participant::start(options, orders).await?;
//! # Ok(()) }
//! ```
//!
//! The connection is within an SQL transaction. `sql.begin()` opens a savepoint there, as it does in a
//! transaction of sqlx, and `current_setting('unanimo.transaction')` is the id of the Unanimo transaction.
//!
//! The documentation of [`unanimo_postgres`] has the guarantees, and `docs/reference/postgres.md` the
//! required server settings and the limits. `unanimo-postgres-sqlx08` is the same for sqlx 0.8.

mod driver;
mod version;

pub use driver::Sqlx;
pub use sqlx::PgConnection;
pub use unanimo_postgres::{
    self, BatchEntry, BatchReservation, BoxError, ConnectError, Escrow, EscrowRefusal, PostgresOptions,
    Reason, Reservation, Vote,
};

/// The resource manager of a service that uses sqlx.
pub type Postgres = unanimo_postgres::PostgresManager<Sqlx>;
