//! What the suite for all databases needs of MariaDB and MySQL. Most tests share one server, with a database
//! for each.

use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use unanimo_harness::MariaDbServer;
use unanimo_mariadb::{BatchReservation, BoxError, Escrow, EscrowError, MariaDb, Vote};
pub(crate) use unanimo_mariadb::{
    MariaDbOptions as Options, Reservations as Manager, Sql as Connection, Xa as Preparing,
};
use unanimo_participant::{Enlistment, JoinError};

use crate::support::{
    CANCEL, CANCEL_THEN, EXPECT_ONE_ROW, LOSE_CONNECTION, READ_PART_OF, Script, Scripts, TABLES, TIMEOUT,
    by_flavor, connect_with_retry, lose_connection, start_server,
};

pub(crate) type Holds = unanimo_mariadb::Holds<Scripts>;

macro_rules! impl_reservation {
    ($service:ident { $($items:tt)* }) => {
        impl unanimo_mariadb::Reservation for $service { $($items)* }
    };
}
pub(crate) use impl_reservation;

/// How errors name the constructor of a service with prepared transactions.
pub(crate) const PREPARING_CONSTRUCTOR: &str = "MariaDb::xa";
/// Whether a prepared transaction without writes votes ReadOnly although its service votes Yes.
pub(crate) const DETECTS_READS: bool = false;
pub(crate) const SHORTEST_LOCK_TIMEOUT: Duration = Duration::ZERO;
/// Parts of the reasons for a lock timeout and for a duplicate key.
pub(crate) const LOCK_TIMEOUT: &str = "1205";
pub(crate) const DUPLICATE_KEY: &str = "Duplicate entry";

pub(crate) const NOW: &str = "utc_timestamp(6)";
pub(crate) const RESERVATIONS: &str = "unanimo_branches";
pub(crate) const SHORT_SLEEP: &str = "do sleep(0.05)";
pub(crate) const LONG_SLEEP: &str = "select sleep(600)";
/// Inserts a row into `updates` for each update of a row in `accounts`.
pub(crate) const COUNT_UPDATES: &str =
    "create trigger counted after update on accounts for each row insert into updates values (1)";
/// Takes the strongest lock on `accounts` that a prepared transaction can hold.
pub(crate) const LOCK_ACCOUNTS: &str = "update accounts set cents = cents + 1";
/// A table for escrow, whose balance needs quotes, and whose pending amounts have another type.
pub(crate) const UNUSUAL_COLUMNS: &str = "create table items (id int primary key, `Order` int not null, \
     sold int unsigned not null, due int unsigned not null)";

/// A table whose column `seq` counts from 1 to `last`.
pub(crate) fn numbers(last: usize) -> String {
    format!(
        "json_table(concat('[', repeat('0,', {last} - 1), '0]'), '$[*]' columns (seq for ordinality)) numbers"
    )
}

/// A table with the `id` of each session that runs this statement.
pub(crate) fn sessions_running(statement: &str) -> String {
    format!("(select id from information_schema.processlist where info = \"{statement}\") running")
}

/// A statement with which a service refuses an operation.
pub(crate) fn raise(text: &str) -> String {
    format!("signal sqlstate '45000' set message_text = '{text}'")
}

pub(crate) fn is_check_violation(reason: &str) -> bool {
    reason.contains(by_flavor("(4025)", "(3819)"))
}

/// The clause for a check constraint that the server does not enforce, if it has one.
pub(crate) async fn not_enforced(_: &World) -> Option<&'static str> {
    by_flavor(None, Some("not enforced"))
}

/// The server of most tests. It ends with this process.
static SERVER: LazyLock<Mutex<MariaDbServer>> = LazyLock::new(|| {
    let settings = [("max-connections", "1000"), ("secure-file-priv", "/usr")];
    Mutex::new(start_server(&settings))
});

/// A participant's database, with the suite's tables.
pub(crate) struct World {
    /// The name of the test, also used for its database and its participant.
    pub(crate) name: String,
    pub(crate) url: String,
}

impl World {
    /// A world at the common server.
    pub(crate) async fn new(name: &str) -> Self {
        let url = || SERVER.lock().unwrap().url("");
        let server = tokio::task::spawn_blocking(url).await.unwrap();
        Self::at(&server, name).await
    }

    /// The connection string names no database, and may have settings.
    pub(crate) async fn at(server: &str, name: &str) -> Self {
        let mut connection = Conn::from_url(server).await.unwrap();
        let create = format!("create database {name}; use {name}; {TABLES}");
        connection.query_drop(create).await.unwrap();
        Self {
            name: name.to_owned(),
            url: match server.split_once('?') {
                Some((address, settings)) => format!("{address}{name}?{settings}"),
                None => format!("{server}{name}"),
            },
        }
    }

    pub(crate) async fn run(&self, statements: &str) {
        self.connect().await.query_drop(statements).await.unwrap();
    }

    /// The only value of a query.
    pub(crate) async fn number(&self, query: &str) -> i64 {
        self.rows(query).await[0]
    }

    pub(crate) async fn is_true(&self, query: &str) -> bool {
        self.rows::<i64>(query).await == [1]
    }

    /// The number of transactions that the server keeps prepared in this database.
    pub(crate) async fn count_prepared(&self) -> i64 {
        self.xa_ids().await.len().try_into().unwrap()
    }

    /// Creates a user with the world's name and all privileges, and returns its connection string.
    pub(crate) async fn add_user(&self) -> String {
        let name = &self.name;
        self.run(&format!("create user {name}; grant all on *.* to {name}"))
            .await;
        format!("mariadb://{name}@{}", self.url.split_once('@').unwrap().1)
    }

    /// Allows or refuses new logins of the user from [`add_user`](Self::add_user).
    pub(crate) async fn allow_logins(&self, is_allowed: bool) {
        let option = if is_allowed { "unlock" } else { "lock" };
        self.run(&format!("alter user {} account {option}", self.name))
            .await;
    }
}

/// A connection of other code than the service.
pub(crate) struct Session(pub(crate) Conn);

impl Session {
    pub(crate) async fn open(world: &World) -> Self {
        Self(world.connect().await)
    }

    pub(crate) async fn run(&mut self, statements: &str) -> Result<(), BoxError> {
        Ok(self.0.query_drop(statements).await?)
    }
}

/// The URL with a `connect_timeout` that outlasts a stall. A pool logs in during an operation, which a
/// timeout would turn into a No.
pub(crate) fn with_patient_logins(url: &str) -> String {
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}connect_timeout={}", TIMEOUT.as_secs())
}

pub(crate) async fn open(options: Options) -> MariaDb {
    connect_with_retry(|| MariaDb::connect_with(options.clone())).await
}

/// A resource manager for prepared transactions that has no operation yet.
pub(crate) async fn open_preparing(options: Options) -> Preparing {
    connect_with_retry(|| async { MariaDb::connect_with(options.clone()).await?.xa().await }).await
}

pub(crate) fn with_scripts(manager: Preparing) -> Preparing {
    manager.operation(async |mut sql: Connection, script: Script| script.run(&mut sql, &script.reserve).await)
}

pub(crate) async fn run_statement(sql: &mut Connection, statement: &str) -> Result<(), BoxError> {
    Ok(sql.query_drop(statement).await?)
}

/// Runs an entry of a script, which goes on after a Yes.
pub(crate) async fn run_entry(sql: &mut Connection, entry: &str) -> Result<Vote, BoxError> {
    match entry {
        CANCEL => sql.query_drop("do sleep(1)").now_or_never().unwrap_or(Ok(()))?,
        entry if entry.starts_with(CANCEL_THEN) => {
            let connection: &mut Conn = sql;
            let _ = connection.query_drop("do sleep(0.2)").now_or_never();
            connection.query_drop(&entry[CANCEL_THEN.len()..]).await?;
        }
        entry if entry.starts_with(READ_PART_OF) => {
            let mut result = sql.exec_iter(&entry[READ_PART_OF.len()..], ()).await?;
            result.next().await?;
            result.next().await?;
        }
        LOSE_CONNECTION => lose_connection(sql).await?,
        EXPECT_ONE_ROW if sql.affected_rows() == 1 => {}
        EXPECT_ONE_ROW => return Ok(Vote::no("no row has changed")),
        statement => sql.query_drop(statement).await?,
    }
    Ok(Vote::Yes)
}

pub(crate) async fn connect_batching<R: BatchReservation<Connection>>(
    options: Options,
    service: R,
) -> Manager<R> {
    open(options).await.batch_reservation(service)
}

pub(crate) async fn connect_escrow(options: Options, escrow: Escrow) -> Result<Manager<Escrow>, EscrowError> {
    open(options).await.escrow(escrow).await
}

/// Takes the first free seat in an interactive transaction, and returns it.
pub(crate) async fn join_to_take_seat(
    manager: &Preparing,
    enlistment: &Enlistment,
    traveller: String,
) -> Result<i32, JoinError> {
    let taken = manager.join(enlistment, async move |mut sql: Connection| {
        let free = "select min(seat) from seats where traveller is null";
        let seat: Option<Option<i32>> = sql.query_first(free).await?;
        let seat = seat.flatten().ok_or("the train is full")?;
        let take = "update seats set traveller = ? where seat = ?";
        sql.exec_drop(take, (traveller, seat)).await?;
        Ok(seat)
    });
    taken.await
}
