//! What the tests in the suite's folder `per_database` need of MariaDB and MySQL, besides the module
//! `dialect`.

use mysql_async::prelude::Queryable as _;
use unanimo_core::Cause;
use unanimo_harness::{MariaDbServer, retry_until_ok};
pub(crate) use unanimo_mariadb::MariaDb as Database;
use unanimo_sql::Dialect;

use crate::dialect::{RESERVATIONS, Session, World};
use crate::per_database::Kind;
use crate::support::start_server;

pub(crate) const DIALECT: Dialect = Dialect::MariaDb;
pub(crate) const PREPARES_WITHOUT_FOLDER: bool = false;
/// MariaDB releases shared locks at `XA PREPARE`, except at the serializable level.
pub(crate) const KEPT_LOCKS: [&str; 1] = ["for update"];
/// The server has committed, so another attempt would take effect twice.
pub(crate) const STRAY_END_OF_RESERVE: Cause = Cause::Refused;
/// Parts of the errors of a start that finds prepared transactions, or reservations, of the other kind.
pub(crate) const LEFT_PROMISES: [&str; 2] = ["MariaDb::xa", "MariaDb::reservation"];

pub(crate) const METRICS: &str = "unanimo_mariadb";
pub(crate) const PROMISES: &str = "unanimo_mariadb_promises";
pub(crate) const OLDEST_PROMISE: &str = "unanimo_mariadb_oldest_promise_seconds";

/// The table that gets a row for each prepared transaction.
pub(crate) const MARKS: &str = RESERVATIONS;
/// The table of the reservations of a participant without a data folder.
pub(crate) const SHARED_RESERVATIONS: &str = "unanimo_promises";
/// The position of the only journal in a database.
pub(crate) const POSITION: &str = "select max(position) from unanimo_promises";
/// MariaDB runs the first comment, and MySQL the second.
pub(crate) const NO_IDLE_TIMEOUT: &str =
    "set /*M! idle_transaction_timeout = 0 */ /*!80000 wait_timeout = 3600 */";

/// A server of the test's own, and its URL.
pub(crate) fn start_own_server() -> (MariaDbServer, String) {
    with_url(start_server(&[]))
}

/// A server of the test's own with all logs that a restart has to recover.
pub(crate) fn start_server_with_logs() -> (MariaDbServer, String) {
    let settings = [
        ("log-bin", "log"),
        ("binlog-format", "mixed"),
        ("sync-binlog", "1"),
    ];
    with_url(start_server(&settings))
}

fn with_url(server: MariaDbServer) -> (MariaDbServer, String) {
    let url = server.url("");
    (server, url)
}

/// The rows of the promises that a participant of the cluster `shop` has not finished, without a data folder.
pub(crate) fn open_promises(_: Kind, name: &str) -> String {
    format!("{RECORDS} and participant = 'shop/{name}'")
}

/// The rows that commits leave in a journal in the database, until their transactions' ids are closed.
pub(crate) fn commit_marks(_: Kind) -> String {
    "unanimo_promises where waiting_since is null and transaction <> ''".to_owned()
}

/// The records of promises in a journal in the database.
pub(crate) const RECORDS: &str = "unanimo_promises where waiting_since is not null";

impl World {
    /// Has nothing to do after a restart of the server, because each query of the test logs in.
    pub(crate) async fn reconnect(&mut self) {}

    /// Makes inserts into a table fail as on a full disk.
    pub(crate) async fn fill_disk(&self, table: &str, message: &str) {
        let signal = format!("signal sqlstate 'HY000' set mysql_errno = 1021, message_text = '{message}'");
        let fill = format!("create trigger fill before insert on {table} for each row {signal}");
        self.run(&fill).await;
    }

    /// Rolls back the only prepared branch in the database.
    pub(crate) async fn roll_back_by_hand(&self) {
        let [branch] = self.xa_ids().await.try_into().unwrap();
        // A branch belongs to its connection until that is closed.
        let ids = self
            .kill_sessions("db = database() and id <> connection_id()")
            .await;
        let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
        let left = format!("information_schema.processlist where id in ({})", ids.join(","));
        self.wait_until(&format!("select count(*) = 0 from {left}")).await;
        let (mut own, roll_back) = (self.connect().await, format!("xa rollback {branch}"));
        retry_until_ok("the rollback", async || own.query_drop(&roll_back).await).await;
    }

    /// Kills the sessions that meet a condition, and returns their ids.
    pub(crate) async fn kill_sessions(&self, condition: &str) -> Vec<u64> {
        let mut own = self.connect().await;
        let sessions = format!("select id from information_schema.processlist where {condition}");
        let ids: Vec<u64> = own.query(sessions).await.unwrap();
        assert!(!ids.is_empty(), "{condition}");
        for id in &ids {
            // Fails if the connection has ended meanwhile.
            let _ = own.query_drop(format!("kill {id}")).await;
        }
        ids
    }

    /// Kills all sessions of the user with the world's name, except that of its process's heartbeats.
    pub(crate) async fn kill_pooled_sessions(&self) {
        let name = &self.name;
        let heartbeats = format!(
            "select is_used_lock(concat('unanimo/shop/{name}/{name}/', session)) from unanimo_processes"
        );
        self.kill_sessions(&format!("user = '{name}' and id <> ({heartbeats})"))
            .await;
    }
}

impl Session {
    /// The only value of a query, in one round trip.
    pub(crate) async fn number(&mut self, query: &str) -> i64 {
        self.0.query_first(query).await.unwrap().unwrap()
    }
}
