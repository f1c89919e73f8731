//! What the suite's tests of answers need of MariaDB and MySQL.

use mysql_async::prelude::Queryable as _;
use unanimo_harness::MariaDbServer;
pub(crate) use unanimo_mariadb::{BoxError, Sql};
use unanimo_mariadb::{MariaDb, MariaDbOptions, Reservation, Reservations, Vote};

use crate::per_database::answers::Named;
pub(crate) use crate::support::connect_xa as connect;
use crate::support::{connect_with_retry, start_server};

pub(crate) const PREPARES_WITHOUT_FOLDER: bool = false;
/// MariaDB releases shared locks at `XA PREPARE`, except at the serializable level.
pub(crate) const KEPT_LOCKS: [&str; 1] = ["for update"];
/// The server has committed, so another attempt would take effect twice.
pub(crate) const STRAY_END_OF_RESERVE: unanimo_core::Cause = unanimo_core::Cause::Refused;
pub(crate) const RAISE: &str = "signal sqlstate '45000' set message_text = 'sold out'";

/// A server of the test's own, and its URL.
pub(crate) fn start_own_server() -> (MariaDbServer, String) {
    let server = start_server(&[]);
    let url = server.url("");
    (server, url)
}

pub(crate) async fn execute(sql: &mut Sql, statement: &str) -> Result<(), BoxError> {
    Ok(sql.query_drop(statement).await?)
}

pub(crate) async fn connect_reserving(options: MariaDbOptions) -> Reservations<Answering> {
    let server = connect_with_retry(|| MariaDb::connect_with(options.clone())).await;
    server.reservation(Answering)
}

pub(crate) struct Answering;

impl Reservation for Answering {
    type Operation = Named;

    async fn reserve(&self, sql: &mut Sql, Named::Work(work): &Named) -> Result<Vote, BoxError> {
        work.run(sql).await
    }

    async fn confirm(&self, _: &mut Sql, _: &Named) -> Result<(), BoxError> {
        Ok(())
    }

    async fn cancel(&self, sql: &mut Sql, _: &Named) -> Result<(), BoxError> {
        execute(sql, "update stock set free = free + 1 where item = 'lamp'").await
    }
}
