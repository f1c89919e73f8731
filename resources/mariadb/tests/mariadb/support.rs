//! One server for most tests, with a database for each test.

use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use mysql_async::Conn;
use mysql_async::prelude::{FromRow, Queryable as _};
use serde::{Deserialize, Serialize};
use unanimo_core::{Reason, Timestamp, TransactionId};
use unanimo_harness::{Flavor, MariaDbServer, fresh_folder};
use unanimo_mariadb::{
    BoxError, ConnectError, ConnectionError, MariaDb, MariaDbOptions, Reservation, Reservations, Sql, Vote,
    Xa, mysql_async,
};
use unanimo_participant::{Bytes, ParticipantOptions, Preparation, ResourceError, ResourceManager};

/// Long enough for a disk that stalls.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The server of most tests. It ends with this process.
static SERVER: LazyLock<Mutex<MariaDbServer>> =
    LazyLock::new(|| Mutex::new(start_server(&[("max-connections", "1000")])));

/// The server of tests that need MariaDB, if the server under test is MySQL.
static MARIADB: LazyLock<Mutex<MariaDbServer>> =
    LazyLock::new(|| Mutex::new(start_mariadb(&[("max-connections", "1000")])));

/// The first value on MariaDB, the second on MySQL.
pub(crate) fn by_flavor<T>(mariadb: T, mysql: T) -> T {
    match Flavor::under_test() {
        Flavor::MariaDb => mariadb,
        Flavor::MySql => mysql,
    }
}

/// A table whose column `seq` counts from 1 to `last`.
pub(crate) fn numbers(last: usize) -> String {
    format!(
        "json_table(concat('[', repeat('0,', {last} - 1), '0]'), '$[*]' columns (seq for ordinality)) numbers"
    )
}

/// Whether a reason names a violated `check` constraint.
pub(crate) fn is_check_violation(reason: &str) -> bool {
    reason.contains(by_flavor("(4025)", "(3819)"))
}

/// A row of `XA RECOVER` as an XA id in SQL.
pub(crate) fn xa_id((_, length, _, id): &(i64, usize, usize, String)) -> String {
    let (first, second) = id.split_at(*length);
    format!("'{first}','{second}'")
}

pub(crate) fn start_mariadb(settings: &[(&str, &str)]) -> MariaDbServer {
    MariaDbServer::start_as(Flavor::MariaDb, &fresh_folder(), settings).unwrap()
}

pub(crate) fn start_server(settings: &[(&str, &str)]) -> MariaDbServer {
    MariaDbServer::start(&fresh_folder(), settings).unwrap()
}

/// The n-th transaction.
pub(crate) fn transaction(n: u64) -> TransactionId {
    TransactionId::new(
        Timestamp::from_unix_ms(1_700_000_000_000 + n),
        u128::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15),
    )
}

/// A participant's database.
pub(crate) struct World {
    /// The name of the test, also used for its database and its participant.
    pub(crate) name: String,
    pub(crate) url: String,
}

/// A script entry that makes the service hang instead of running a statement.
pub(crate) const HANG: &str = "hang";

/// A script entry that makes the server close the connection, and fails with the error of a lost connection.
pub(crate) const LOSE_CONNECTION: &str = "lose the connection";

/// A script entry that drops the future of a statement before its reply.
pub(crate) const CANCEL: &str = "cancel";
/// A prefix for a script entry: drops a statement like [`CANCEL`], and then runs the rest of the entry
/// through the same borrow of the connection. The second statement clears the driver's flag for a cancelled
/// statement.
pub(crate) const CANCEL_THEN: &str = "cancel, then ";
/// A prefix for a script entry: runs the rest of the entry, reads two rows at most, and leaves the remaining
/// results unread.
pub(crate) const READ_PART_OF: &str = "read part of ";
/// A script entry that fails unless the previous statement has changed one row.
pub(crate) const EXPECT_ONE_ROW: &str = "expect one row";

/// Hides the type of an error, as `anyhow` does.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct Transparent(pub(crate) BoxError);

/// An operation in these tests: the statements of each method. An XA transaction runs those of `reserve`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Script {
    pub(crate) reserve: Vec<String>,
    pub(crate) confirm: Vec<String>,
    pub(crate) cancel: Vec<String>,
    pub(crate) ignores_errors: bool,
    pub(crate) only_reads: bool,
}

impl Script {
    pub(crate) fn new(statements: &[&str]) -> Self {
        Self {
            reserve: statements.iter().map(|text| (*text).to_owned()).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap().into()
    }

    async fn run(&self, sql: &mut Sql, statements: &[String]) -> Result<Vote, BoxError> {
        for statement in statements {
            if statement == HANG {
                std::future::pending::<()>().await;
            }
            let done = match statement.as_str() {
                CANCEL => sql.query_drop("do sleep(1)").now_or_never().unwrap_or(Ok(())),
                entry if entry.starts_with(CANCEL_THEN) => {
                    let connection: &mut Conn = sql;
                    let _ = connection.query_drop("do sleep(0.2)").now_or_never();
                    connection.query_drop(&entry[CANCEL_THEN.len()..]).await
                }
                entry if entry.starts_with(READ_PART_OF) => {
                    let mut result = sql.exec_iter(&entry[READ_PART_OF.len()..], ()).await?;
                    result.next().await?;
                    result.next().await.map(drop)
                }
                LOSE_CONNECTION => lose_connection(sql).await,
                EXPECT_ONE_ROW if sql.affected_rows() == 1 => Ok(()),
                EXPECT_ONE_ROW => return Ok(Vote::no("no row has changed")),
                statement => sql.query_drop(statement).await,
            };
            if !self.ignores_errors {
                done?;
            }
        }
        Ok(match self.only_reads {
            true => Vote::ReadOnly,
            false => Vote::Yes,
        })
    }
}

/// Kills the connection. MySQL reports only that it has interrupted the statement, and the next statement
/// finds the connection closed.
pub(crate) async fn lose_connection(connection: &mut Conn) -> Result<(), mysql_async::Error> {
    let killed = connection.query_drop("kill connection_id()").await;
    by_flavor(killed, connection.query_drop("do 0").await)
}

pub(crate) struct Scripts;

impl Reservation for Scripts {
    type Operation = Script;

    async fn reserve(&self, sql: &mut Sql, script: &Script) -> Result<Vote, BoxError> {
        script.run(sql, &script.reserve).await
    }

    async fn confirm(&self, sql: &mut Sql, script: &Script) -> Result<(), BoxError> {
        script.run(sql, &script.confirm).await.map(drop)
    }

    async fn cancel(&self, sql: &mut Sql, script: &Script) -> Result<(), BoxError> {
        script.run(sql, &script.cancel).await.map(drop)
    }
}

impl World {
    /// A database with twenty lamps.
    pub(crate) async fn new(name: &str) -> Self {
        let url = || SERVER.lock().unwrap().url("");
        let server = tokio::task::spawn_blocking(url).await.unwrap();
        Self::at(&server, name).await
    }

    /// As [`new`](Self::new), on MariaDB even if the server under test is MySQL.
    pub(crate) async fn on_mariadb(name: &str) -> Self {
        let url = || by_flavor(&SERVER, &MARIADB).lock().unwrap().url("");
        let server = tokio::task::spawn_blocking(url).await.unwrap();
        Self::at(&server, name).await
    }

    /// As [`new`](Self::new), at another server. The connection string names no database, and may have
    /// settings.
    pub(crate) async fn at(server: &str, name: &str) -> Self {
        let mut connection = Conn::from_url(server).await.unwrap();
        connection
            .query_drop(format!("create database {name}"))
            .await
            .unwrap();
        let world = Self {
            name: name.to_owned(),
            url: match server.split_once('?') {
                Some((address, settings)) => format!("{address}{name}?{settings}"),
                None => format!("{server}{name}"),
            },
        };
        let tables = "create table stock (item varchar(20) primary key, free int not null check (free >= 0)) engine = InnoDB;
                      create table sold (item varchar(20) not null) engine = InnoDB;
                      insert into stock values ('lamp', 20), ('sofa', 20)";
        world.run(tables).await;
        world
    }

    pub(crate) async fn connect(&self) -> Conn {
        Conn::from_url(&self.url).await.unwrap()
    }

    pub(crate) async fn run(&self, statements: &str) {
        self.connect().await.query_drop(statements).await.unwrap();
    }

    pub(crate) async fn rows<R: FromRow + Send + 'static>(&self, query: &str) -> Vec<R> {
        self.connect().await.query(query).await.unwrap()
    }

    /// The numbers of free and of sold lamps.
    pub(crate) async fn lamps(&self) -> (i64, i64) {
        let query =
            "select free, (select count(*) from sold where item = 'lamp') from stock where item = 'lamp'";
        self.rows(query).await[0]
    }

    pub(crate) fn participant(&self) -> ParticipantOptions {
        let (cluster, name) = ("test".parse().unwrap(), self.name.parse().unwrap());
        ParticipantOptions::new(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"], "/nowhere")
    }

    pub(crate) fn options(&self) -> MariaDbOptions {
        let mut options = MariaDbOptions::new(with_patient_logins(&self.url), &self.participant());
        (options.operation_timeout, options.lock_timeout) = (TIMEOUT, TIMEOUT);
        // The long interval disables sweeps, unless a test shortens it.
        options.sweep_pause = Duration::from_secs(3600);
        options
    }

    /// The resource manager of a newly started service that runs scripts as reservations.
    pub(crate) async fn reserving(&self) -> Reservations<Scripts> {
        self.reserving_with(self.options()).await
    }

    pub(crate) async fn reserving_with(&self, options: MariaDbOptions) -> Reservations<Scripts> {
        let server = connect_with_retry(|| MariaDb::connect_with(options.clone())).await;
        let manager = server.reservation(Scripts);
        manager.prepared().await.unwrap();
        manager
    }

    /// The resource manager of a newly started service that runs scripts in XA transactions.
    pub(crate) async fn xa(&self) -> Xa {
        self.xa_with(self.options()).await
    }

    pub(crate) async fn xa_with(&self, options: MariaDbOptions) -> Xa {
        let manager = open_xa(options).await;
        manager.prepared().await.unwrap();
        manager
    }

    /// Waits until a query returns 1.
    pub(crate) async fn wait_until(&self, query: &str) {
        // Not the harness's waiting: tests rely on this limit being shorter than their transactions'
        // deadlines, whose aborts would also make the query succeed.
        let polling = async {
            while self.rows::<i64>(query).await != [1] {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, polling).await.expect(query);
    }
}

/// The URL with a `connect_timeout` that outlasts a stall. A pool logs in during an operation, which a
/// timeout would turn into a No.
pub(crate) fn with_patient_logins(url: &str) -> String {
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}connect_timeout={}", TIMEOUT.as_secs())
}

/// Connects. Retries if the server has not replied within five seconds, for example during a stall of the
/// machine.
pub(crate) async fn connect_with_retry<T, F>(connect: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, ConnectError>>,
{
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        match connect().await {
            Err(ConnectError::Connection(ConnectionError::TimedOut))
                if tokio::time::Instant::now() < deadline => {}
            connected => return connected.unwrap(),
        }
    }
}

/// A resource manager for XA transactions that has no operation yet.
pub(crate) async fn connect_xa(options: MariaDbOptions) -> Xa {
    connect_with_retry(|| async { MariaDb::connect_with(options.clone()).await?.xa().await }).await
}

pub(crate) async fn open_xa(options: MariaDbOptions) -> Xa {
    let xa = connect_xa(options).await;
    xa.operation(async |mut sql: Sql, script: Script| script.run(&mut sql, &script.reserve).await)
}

/// An operation that takes a lamp from the stock. The change is visible after `reserve` with reservations,
/// and after the commit with XA.
pub(crate) fn take_lamp() -> Bytes {
    let script = |text: &str| vec![text.to_owned()];
    Script {
        reserve: script("update stock set free = free - 1 where item = 'lamp'"),
        confirm: script("insert into sold values ('lamp')"),
        cancel: script("update stock set free = free + 1 where item = 'lamp'"),
        ..Script::default()
    }
    .bytes()
}

/// The vote of the resource manager.
pub(crate) async fn vote(manager: &impl ResourceManager, number: u64, operation: Bytes) -> Preparation {
    match manager.prepare(transaction(number), operation).await.unwrap() {
        Preparation::Yes { redo } | Preparation::YesWith { redo, .. } => {
            manager.vote(transaction(number), redo).await.unwrap()
        }
        refused => refused,
    }
}

/// Expects a Yes vote, and returns its redo.
pub(crate) async fn yes(manager: &impl ResourceManager, number: u64, operation: Bytes) -> Bytes {
    match vote(manager, number, operation).await {
        Preparation::Yes { redo } => redo,
        other => panic!("{other:?}"),
    }
}

/// Expects a No vote, and returns its reason.
pub(crate) async fn no(manager: &impl ResourceManager, number: u64, operation: Bytes) -> Reason {
    match vote(manager, number, operation).await {
        Preparation::NoWith(reason) => reason,
        other => panic!("{other:?}"),
    }
}

/// Retries until the commit succeeds, as the participant does.
pub(crate) async fn commit(manager: &impl ResourceManager, number: u64, redo: Bytes) {
    loop {
        match manager.commit(transaction(number), redo.clone()).await {
            Ok(_) => return,
            Err(ResourceError::Unavailable { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Retries until the abort succeeds, as the participant does.
pub(crate) async fn abort(manager: &impl ResourceManager, number: u64, redo: Option<Bytes>) {
    loop {
        match manager.abort(transaction(number), redo.clone()).await {
            Ok(()) => return,
            Err(ResourceError::Unavailable { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    }
}
