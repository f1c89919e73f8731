//! Lets a service with a MariaDB or MySQL database take part in Unanimo transactions.
//!
//! ```no_run
//! use serde::Deserialize;
//! use unanimo_mariadb::mysql_async::prelude::*;
//! use unanimo_mariadb::{BoxError, MariaDb, Reservation, Sql, Vote};
//! use unanimo_participant::{Participant, ParticipantOptions};
//!
//! #[derive(Deserialize)]
//! struct Order { id: u64, item: String }
//!
//! struct Shop;
//!
//! impl Reservation for Shop {
//!     type Operation = Order;
//!
//!     async fn reserve(&self, sql: &mut Sql, order: &Order) -> Result<Vote, BoxError> {
//!         sql.exec_drop("update stock set free = free - 1 where item = ? and free > 0", (&order.item,)).await?;
//!         Ok(if sql.affected_rows() == 1 { Vote::Yes } else { Vote::no("sold out") })
//!     }
//!
//!     async fn confirm(&self, sql: &mut Sql, order: &Order) -> Result<(), BoxError> {
//!         Ok(sql.exec_drop("insert into orders values (?, ?)", (order.id, &order.item)).await?)
//!     }
//!
//!     async fn cancel(&self, sql: &mut Sql, order: &Order) -> Result<(), BoxError> {
//!         Ok(sql.exec_drop("update stock set free = free + 1 where item = ?", (&order.item,)).await?)
//!     }
//! }
//!
//! # async fn example(options: ParticipantOptions) -> Result<(), Box<dyn std::error::Error>> {
//! let shop = MariaDb::connect("mariadb://shop@db.example/shop", &options).await?.reservation(Shop);
//! let participant = Participant::start(options, shop).await?;
//! # Ok(()) }
//! ```
//!
//! [`MariaDb::xa`] is for services whose SQL cannot be divided into these three methods, and for interactive
//! transactions. `docs/reference/mariadb.md` has the settings that the server needs, and the limits.
//!
//! # Guarantees
//!
//! - **A Yes is durable**: the server keeps the promise through crashes of the service and of the server.
//! - **A commit happens once.** A *mark* (a row) is committed with the effects. If a promise is missing, the
//!   mark proves its commit. If the mark is missing too, the promise was removed by hand, and the participant
//!   reports it as lost.
//! - **No orphaned locks.** Before a participant with a data folder accepts requests, it ends the connections
//!   of its earlier runs, and aborts the branches that those runs prepared at the server but did not record
//!   in the journal.
//! - **Any process may crash** if the participant uses reservations and has no data folder: the other
//!   processes commit or abort its promises.
//! - **Operations cannot starve commits of connections**, because the two use separate pools.

mod bindings;
mod branch;
mod checks;
mod connections;
mod flavor;
mod hold_table;
mod journal;
mod manager;
mod metrics;
mod names;
mod options;
mod reservation;
mod tickets;
mod xa;

pub use manager::MariaDb;
pub use mysql_async;
pub use options::MariaDbOptions;
pub use reservation::{Holds, Reservation, Reservations};
#[doc(hidden)]
pub use tickets::MariaDbTickets;
pub use unanimo_core::{HoldId, Output, Reason, Vote};
#[doc(inline)]
pub use unanimo_participant::database::reservations::escrow::{Escrow, EscrowError, EscrowRefusal};
#[doc(inline)]
pub use unanimo_participant::database::reservations::{BatchEntry, BatchReservation};
pub use unanimo_sql::mariadb::connection_string::ConnectError;
pub use unanimo_sql::mariadb::connector::Connector;
pub use unanimo_sql::mariadb::server_error::ServerError;
pub use unanimo_sql::mariadb::sql::Sql;
pub use unanimo_sql::mariadb::target::ConnectionError;
pub use unanimo_sql::mariadb::tls::TlsError;
pub use unanimo_sql::schema::TableError;
pub use unanimo_sql::{BoxError, ClientCertificateError, WrongSetting};
pub use xa::Xa;

/// The SQL for all tables that a participant may use, for an administrator or a service's own migrations. It
/// creates them in the current database. It may run again, and on the tables of an earlier release.
pub fn tables() -> String {
    unanimo_sql::schema::participant_script(unanimo_sql::Dialect::MariaDb)
}
