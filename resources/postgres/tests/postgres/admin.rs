//! What the tests in the suite's folder `per_database` need of PostgreSQL, besides the module `dialect`.

use unanimo_core::Cause;
use unanimo_harness::{PostgresServer, fresh_folder};
pub(crate) use unanimo_postgres::Postgres as Database;
use unanimo_sql::Dialect;

use crate::dialect::{RESERVATIONS, Session, World, connect};
use crate::per_database::Kind;

pub(crate) const DIALECT: Dialect = Dialect::Postgres;
pub(crate) const PREPARES_WITHOUT_FOLDER: bool = true;
pub(crate) const KEPT_LOCKS: [&str; 2] = ["for update", "for share"];
pub(crate) const STRAY_END_OF_RESERVE: Cause = Cause::Failed;
/// Parts of the errors of a start that finds prepared transactions, or reservations, of the other kind.
pub(crate) const LEFT_PROMISES: [&str; 2] = ["has left prepared transactions", "has left reservations"];

pub(crate) const METRICS: &str = "unanimo_postgres";
pub(crate) const PROMISES: &str = "unanimo_postgres_prepared_transactions";
pub(crate) const OLDEST_PROMISE: &str = "unanimo_postgres_oldest_prepared_seconds";

/// The table that gets a row for each prepared transaction.
pub(crate) const MARKS: &str = "unanimo_marks";
/// The table of the reservations of a participant without a data folder.
pub(crate) const SHARED_RESERVATIONS: &str = RESERVATIONS;
/// The position of the only journal in a database.
pub(crate) const POSITION: &str = "select max(position) from unanimo_participants";
pub(crate) const NO_IDLE_TIMEOUT: &str = "set local idle_in_transaction_session_timeout = 0";

/// A server of the test's own, and its URL.
pub(crate) fn start_own_server() -> (PostgresServer, String) {
    let server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "400")]).unwrap();
    let url = server.url("postgres");
    (server, url)
}

/// A server of the test's own with all logs that a restart has to recover.
pub(crate) use start_own_server as start_server_with_logs;

/// The rows of the promises that a participant of the cluster `shop` has not finished, without a data folder.
pub(crate) fn open_promises(kind: Kind, name: &str) -> String {
    match kind {
        Kind::Prepared => format!("pg_prepared_xacts where starts_with(gid, 'unanimo/shop/{name}/')"),
        Kind::Reserved => {
            format!("{RESERVATIONS} where participant = 'shop/{name}' and operation is not null")
        }
    }
}

/// The rows that commits leave in a journal in the database, until their transactions' ids are closed.
pub(crate) fn commit_marks(kind: Kind) -> String {
    match kind {
        Kind::Prepared => MARKS.to_owned(),
        Kind::Reserved => format!("{RESERVATIONS} where operation is null"),
    }
}

/// The records of promises in a journal in the database.
pub(crate) const RECORDS: &str = "unanimo_promises";

impl World {
    /// Replaces the test's own connection after a restart of the server.
    pub(crate) async fn reconnect(&mut self) {
        self.client = connect(&self.url).await;
    }

    /// Makes inserts into a table fail as on a full disk.
    pub(crate) async fn fill_disk(&self, table: &str, message: &str) {
        let fill = format!(
            "create function fill() returns trigger language plpgsql as \
             $$ begin raise disk_full using message = '{message}'; end $$; \
             create trigger fill before insert on {table} execute function fill()"
        );
        self.run(&fill).await;
    }

    /// Rolls back the only prepared transaction of the participant with the world's name, and returns its id.
    pub(crate) async fn roll_back_by_hand(&self) -> String {
        let find = "select gid from pg_prepared_xacts where split_part(gid, '/', 3) = $1";
        let gid: String = self.client.query_one(find, &[&self.name]).await.unwrap().get(0);
        self.run(&format!("rollback prepared '{gid}'")).await;
        gid
    }

    /// Kills the sessions of the user with the world's name that meet a condition.
    pub(crate) async fn kill_sessions(&self, condition: &str) {
        let kill = format!(
            "select count(pg_terminate_backend(pid)) = 0 from pg_stat_activity where usename = '{}' and {condition}",
            self.name
        );
        self.wait_until(&kill).await;
    }

    /// Kills all sessions of the user with the world's name, except that of its process's heartbeats.
    pub(crate) async fn kill_pooled_sessions(&self) {
        self.kill_sessions("query not like '%into unanimo_processes%'")
            .await;
    }
}

impl Session {
    /// The only value of a query, in one round trip.
    pub(crate) async fn number(&mut self, query: &str) -> i64 {
        self.0.query_typed(query, &[]).await.unwrap()[0].get(0)
    }
}
