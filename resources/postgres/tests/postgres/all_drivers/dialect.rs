//! What the suite for all databases needs of PostgreSQL. Most tests share one server, with a schema for each.

use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use tokio_postgres::{Client, NoTls};
use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_participant::{Enlistment, JoinError};
pub(crate) use unanimo_postgres::PostgresOptions as Options;
use unanimo_postgres::{BatchReservation, BoxError, Escrow, EscrowError, Reservations, Vote};

pub(crate) use crate::driver::{Connection, execute as run_statement};
use crate::driver::{Driver, Postgres, take_first_seat};
use crate::suite::support::{Script, Scripts, TABLES};

pub(crate) type Preparing = Postgres;
pub(crate) type Manager<R> = Reservations<R, Driver>;
pub(crate) type Holds = unanimo_postgres::Holds<Scripts, Driver>;

macro_rules! impl_reservation {
    ($service:ident { $($items:tt)* }) => {
        impl unanimo_postgres::Reservation<$crate::driver::Connection> for $service { $($items)* }
    };
}
pub(crate) use impl_reservation;

/// How errors name the constructor of a service with prepared transactions.
pub(crate) const PREPARING_CONSTRUCTOR: &str = "Postgres::operation";
/// Whether a prepared transaction without writes votes ReadOnly although its service votes Yes.
pub(crate) const DETECTS_READS: bool = true;
pub(crate) const SHORTEST_LOCK_TIMEOUT: Duration = Duration::from_millis(5);
/// Parts of the reasons for a lock timeout and for a duplicate key.
pub(crate) const LOCK_TIMEOUT: &str = "55P03";
pub(crate) const DUPLICATE_KEY: &str = "23505";

pub(crate) const NOW: &str = "now()";
pub(crate) const RESERVATIONS: &str = "unanimo_reservations";
pub(crate) const SHORT_SLEEP: &str = "select pg_sleep(0.05)";
pub(crate) const LONG_SLEEP: &str = "select pg_sleep(602)";
/// Inserts a row into `updates` for each update of a row in `accounts`.
pub(crate) const COUNT_UPDATES: &str = "create function count_update() returns trigger language plpgsql as \
     $$ begin insert into updates values (1); return null; end $$; \
     create trigger counted after update on accounts for each row execute function count_update()";
/// Takes the strongest lock on `accounts` that a prepared transaction can hold.
pub(crate) const LOCK_ACCOUNTS: &str = "lock table accounts";
/// A table for escrow, whose balance needs quotes, and whose pending amounts have another type.
pub(crate) const UNUSUAL_COLUMNS: &str = "create domain amount as bigint; create table items \
     (id int primary key, \"Order\" int not null, sold amount not null, due smallint not null)";

/// A table whose column `seq` counts from 1 to `last`.
pub(crate) fn numbers(last: usize) -> String {
    format!("generate_series(1, {last}) seq")
}

/// A table with the `id` of each session that runs this statement.
pub(crate) fn sessions_running(statement: &str) -> String {
    format!(
        "(select pid as id from pg_stat_activity where state = 'active' and query = $${statement}$$) running"
    )
}

/// A statement with which a service refuses an operation.
pub(crate) fn raise(text: &str) -> String {
    format!("do $$ begin raise exception '{text}'; end $$")
}

pub(crate) fn is_check_violation(reason: &str) -> bool {
    reason.contains("23514")
}

/// The clause for a check constraint that the server does not enforce, if it has one.
pub(crate) async fn not_enforced(world: &World) -> Option<&'static str> {
    let version = world.number("select current_setting('server_version_num')").await;
    (version >= 180_000).then_some("not enforced")
}

/// The common server's `max_prepared_transactions`.
const SLOTS: usize = 400;
/// The common server's `max_connections`.
pub(crate) const CONNECTIONS: usize = 300;

/// The server of most tests. It ends with this process.
pub(crate) static SERVER: LazyLock<Mutex<PostgresServer>> = LazyLock::new(|| {
    let [slots, connections] = [SLOTS, CONNECTIONS].map(|limit| limit.to_string());
    let settings = [
        ("max_prepared_transactions", slots.as_str()),
        ("max_connections", connections.as_str()),
        // Autovacuum locks a table to truncate it, possibly for longer than a test's `lock_timeout`.
        ("autovacuum", "off"),
    ];
    Mutex::new(PostgresServer::start(&fresh_folder(), &settings).unwrap())
});

/// The connection string for the common server.
pub(crate) async fn server_url() -> String {
    let url = || SERVER.lock().unwrap().url("postgres");
    tokio::task::spawn_blocking(url).await.unwrap()
}

/// Opens a connection for the test's own queries.
pub(crate) async fn connect(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// A participant's database: a schema with the suite's tables.
pub(crate) struct World {
    /// The name of the test, also used for its schema and its participant.
    pub(crate) name: String,
    pub(crate) url: String,
    /// The test's own connection.
    pub(crate) client: Client,
}

impl World {
    /// A world at the common server.
    pub(crate) async fn new(name: &str) -> Self {
        Self::at(&server_url().await, name).await
    }

    pub(crate) async fn at(server: &str, name: &str) -> Self {
        let url = format!("{server}?options=-csearch_path%3D{name}&connect_timeout=60");
        let (name, client) = (name.to_owned(), connect(&url).await);
        let world = Self { name, url, client };
        world
            .run(&format!("create schema {}; {TABLES}", world.name))
            .await;
        world
    }

    pub(crate) async fn run(&self, statements: &str) {
        self.client.batch_execute(statements).await.unwrap();
    }

    /// The only value of a query.
    pub(crate) async fn number(&self, query: &str) -> i64 {
        let query = format!("select ({query})::bigint");
        self.client.query_one(&query, &[]).await.unwrap().get(0)
    }

    pub(crate) async fn is_true(&self, query: &str) -> bool {
        self.client.query_one(query, &[]).await.unwrap().get(0)
    }

    /// The number of transactions that the server keeps prepared for the participant with the world's name.
    pub(crate) async fn count_prepared(&self) -> i64 {
        let prepared = "select count(*) from pg_prepared_xacts where split_part(gid, '/', 3)";
        self.number(&format!("{prepared} = '{}'", self.name)).await
    }

    /// Creates a user with the world's name and all privileges, and returns its connection string.
    pub(crate) async fn add_user(&self) -> String {
        self.run(&format!("create user {} superuser", self.name)).await;
        self.url.replace("postgres@", &format!("{}@", self.name))
    }

    /// Allows or refuses new logins of the user from [`add_user`](Self::add_user).
    pub(crate) async fn allow_logins(&self, is_allowed: bool) {
        let option = if is_allowed { "login" } else { "nologin" };
        self.run(&format!("alter user {} {option}", self.name)).await;
    }
}

/// A connection of other code than the service.
pub(crate) struct Session(pub(crate) Client);

impl Session {
    pub(crate) async fn open(world: &World) -> Self {
        Self(connect(&world.url).await)
    }

    pub(crate) async fn run(&mut self, statements: &str) -> Result<(), BoxError> {
        Ok(self.0.batch_execute(statements).await?)
    }
}

/// The URL of a world already has a `connect_timeout` that outlasts a stall.
pub(crate) fn with_patient_logins(url: &str) -> String {
    url.to_owned()
}

pub(crate) async fn open(options: Options) -> Postgres {
    Postgres::connect_with(options).await.unwrap()
}

/// A resource manager for prepared transactions that has no operation yet.
pub(crate) use open as open_preparing;

pub(crate) fn with_scripts(manager: Preparing) -> Preparing {
    manager.operation(run)
}

/// The operation of a service that runs scripts in prepared transactions.
pub(crate) async fn run(sql: &mut Connection, script: Script) -> Result<Vote, BoxError> {
    script.run(sql, &script.reserve).await
}

/// Runs an entry of a script, which goes on after a Yes.
pub(crate) async fn run_entry(sql: &mut Connection, entry: &str) -> Result<Vote, BoxError> {
    run_statement(sql, entry).await.map(|()| Vote::Yes)
}

/// Retries once, because the server may still run a crashed run's statement that kills the connections of all
/// other runs.
async fn open_after_crash(options: Options) -> Postgres {
    match Postgres::connect_with(options.clone()).await {
        Ok(postgres) => postgres,
        Err(_) => open(options).await,
    }
}

pub(crate) async fn connect_batching<R: BatchReservation<Connection>>(
    options: Options,
    service: R,
) -> Manager<R> {
    open_after_crash(options).await.batch_reservation(service)
}

pub(crate) async fn connect_escrow(options: Options, escrow: Escrow) -> Result<Manager<Escrow>, EscrowError> {
    open_after_crash(options).await.escrow(escrow).await
}

/// Takes the first free seat in an interactive transaction, and returns it.
pub(crate) async fn join_to_take_seat(
    manager: &Preparing,
    enlistment: &Enlistment,
    traveller: String,
) -> Result<i32, JoinError> {
    let take = async move |sql: &mut Connection| take_first_seat(sql, &traveller).await;
    manager.join(enlistment, take).await
}
