//! Lets a service with a PostgreSQL database take part in Unanimo transactions.
//!
//! ```no_run
//! use serde::Deserialize;
//! use unanimo_participant::{Participant, ParticipantOptions};
//! use unanimo_postgres::{Postgres, Vote};
//!
//! #[derive(Deserialize)]
//! struct Order { id: i64, item: String }
//!
//! # async fn example(options: ParticipantOptions) -> Result<(), Box<dyn std::error::Error>> {
//! let url = "postgres://orders@db.example/shop";
//! let orders = Postgres::connect(url, &options).await?.on("place", async |sql, order: Order| {
//!     sql.execute("insert into orders values ($1, $2)", &[&order.id, &order.item]).await?;
//!     Ok(Vote::Yes)
//! });
//! let participant = Participant::start(options, orders).await?;
//! # Ok(()) }
//! ```
//!
//! The operation runs in an SQL transaction. It is prepared (`PREPARE TRANSACTION`) before the participant
//! votes Yes, and committed or rolled back after the decision. `docs/reference/postgres.md` has the required
//! server settings and the limits.
//!
//! For highly contended rows, or a server that does not support prepared transactions, implement
//! [`Reservation`] or [`BatchReservation`] instead, or use [`Escrow`].
//! This crate runs the service's SQL through `tokio-postgres`;
//! `unanimo-postgres-sqlx` does the same for sqlx.
//!
//! # Guarantees
//!
//! - **A Yes is durable**: the server itself keeps the promise through crashes of the service and of the
//!   server.
//! - **A commit happens once.** A marker row, the *mark*, is committed with the effects. If the prepared
//!   transaction is missing, the mark shows that it was committed. Without a mark it was rolled back by hand,
//!   and the participant reports a lost promise.
//! - **No orphaned prepared transactions.** The participant finds them within seconds, and applies their
//!   decision. With a data folder it ends the connections of earlier runs before it accepts requests.
//! - **Any process may crash** if the participant has no data folder: the other processes commit or abort its
//!   promises.
//! - **Commits never wait for operations**, because they have separate connections.

mod branch;
mod checks;
mod connections;
mod database;
mod hold_table;
mod journal;
mod limits;
mod manager;
mod marks;
mod metrics;
mod names;
mod options;
mod promise;
mod reservation;
mod reservation_table;
mod row_key;
mod server;
mod tickets;

pub use manager::{Postgres, PostgresManager};
pub use options::PostgresOptions;
pub use reservation::{Holds, Reservation, Reservations};
#[doc(hidden)]
pub use tickets::PostgresTickets;
pub use tokio_postgres;
pub use unanimo_core::{HoldId, Output, Reason, Vote};
#[doc(inline)]
pub use unanimo_participant::database::queries::Queries;
#[doc(inline)]
pub use unanimo_participant::database::reservations::escrow::{Escrow, EscrowError, EscrowRefusal};
#[doc(inline)]
pub use unanimo_participant::database::reservations::{BatchEntry, BatchReservation};
pub use unanimo_sql::postgres::connection_string::{Roots, Trust, UrlError, urls};
pub use unanimo_sql::postgres::connector::ConnectError;
pub use unanimo_sql::postgres::driver::{Cause, Driver, PendingReply};
pub use unanimo_sql::postgres::server_error::ServerError;
pub use unanimo_sql::postgres::sql::{Sql, TokioPostgres};
pub use unanimo_sql::postgres::target::ConnectionError;
pub use unanimo_sql::postgres::tls::TlsError;
pub use unanimo_sql::schema::TableError;
pub use unanimo_sql::{BoxError, ClientCertificate, ClientCertificateError, WrongSetting};

/// The SQL for all tables that a participant may use, for an administrator or a service's own migrations. It
/// creates them in the current schema. It may run again, and on the tables of an earlier release.
pub fn tables() -> String {
    unanimo_sql::schema::participant_script(unanimo_sql::Dialect::Postgres)
}
