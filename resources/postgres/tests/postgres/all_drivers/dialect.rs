//! What the suite for all databases needs of PostgreSQL.

use unanimo_participant::{Bytes, ParticipantOptions};
pub(crate) use unanimo_postgres::PostgresOptions as Options;
use unanimo_postgres::{BatchReservation, Escrow, EscrowError, Reservations};

pub(crate) use crate::driver::{Connection, execute as run_statement};
use crate::driver::{Driver, Postgres};
use crate::support::{Plan, Plans, Script, TIMEOUT, World, connect, run};

pub(crate) type Manager<R> = Reservations<R, Driver>;
pub(crate) type Holds = unanimo_postgres::Holds<Plans, Driver>;

pub(crate) const NOW: &str = "now()";
pub(crate) const RESERVATIONS: &str = "unanimo_reservations";
/// Inserts a row into `updates` for each update of a row in `accounts`.
pub(crate) const COUNT_UPDATES: &str = "create function count_update() returns trigger language plpgsql as \
     $$ begin insert into updates values (1); return null; end $$; \
     create trigger counted after update on accounts for each row execute function count_update()";
pub(crate) const SHORT_SLEEP: &str = "select pg_sleep(0.05)";

/// An operation with these statements for `reserve`, `confirm` and `cancel`.
pub(crate) fn plan(methods: [&[&str]; 3]) -> Bytes {
    Plan::new(methods).bytes()
}

/// A table whose column `seq` counts from 1 to `last`.
pub(crate) fn numbers(last: usize) -> String {
    format!("generate_series(1, {last}) seq")
}

pub(crate) fn is_check_violation(reason: &str) -> bool {
    reason.contains("23514")
}

/// The resource manager of a service with reservations. Its timeouts equal the cluster's voting timeout.
pub(crate) async fn connect_reserving(
    url: &str,
    participant: &ParticipantOptions,
) -> Reservations<Plans, Driver> {
    connect_patiently(url, participant).await.reservation(Plans)
}

/// As [`connect_reserving`], for a service with prepared transactions.
#[allow(
    dead_code,
    reason = "the adapters for sqlx leave out the scenarios that use it"
)]
pub(crate) async fn connect_preparing(url: &str, participant: &ParticipantOptions) -> Postgres {
    connect_patiently(url, participant).await.operation(run)
}

async fn connect_patiently(url: &str, participant: &ParticipantOptions) -> Postgres {
    let mut options = Options::new(url, participant);
    (options.operation_timeout, options.lock_timeout) = (10 * TIMEOUT, 10 * TIMEOUT);
    Postgres::connect_with(options).await.unwrap()
}

/// Retries once, because the server may still run a crashed run's statement that kills the connections of all
/// other runs.
async fn connect_after_crash(options: Options) -> Postgres {
    match Postgres::connect_with(options.clone()).await {
        Ok(postgres) => postgres,
        Err(_) => Postgres::connect_with(options).await.unwrap(),
    }
}

pub(crate) async fn connect_batching<R: BatchReservation<Connection>>(
    options: Options,
    service: R,
) -> Manager<R> {
    connect_after_crash(options).await.batch_reservation(service)
}

/// Takes the strongest lock on `accounts` that a prepared transaction can hold.
pub(crate) const LOCK_ACCOUNTS: &str = "lock table accounts";

/// A table for escrow, whose balance needs quotes, and whose pending amounts have another type.
pub(crate) const UNUSUAL_COLUMNS: &str = "create domain amount as bigint; create table items \
     (id int primary key, \"Order\" int not null, sold amount not null, due smallint not null)";

/// The clause for a check constraint that the server does not enforce, if it has one.
pub(crate) async fn not_enforced(world: &World) -> Option<&'static str> {
    let version = world
        .number("select current_setting('server_version_num')::bigint")
        .await;
    (version >= 180_000).then_some("not enforced")
}

/// Runs a statement as other code of the service, and returns whether it succeeds.
pub(crate) async fn is_accepted(world: &World, statement: &str) -> bool {
    connect(&world.url).await.batch_execute(statement).await.is_ok()
}

pub(crate) async fn connect_escrow(options: Options, escrow: Escrow) -> Result<Manager<Escrow>, EscrowError> {
    connect_after_crash(options).await.escrow(escrow).await
}

/// An operation for a prepared transaction.
pub(crate) fn operation(statements: &[&str]) -> Bytes {
    Script::new(statements).bytes()
}

/// An open transaction that keeps the locks of a statement.
pub(crate) struct RowLock(tokio_postgres::Client);

impl RowLock {
    pub(crate) async fn take(world: &World, statement: &str) -> Self {
        let connection = connect(&world.url).await;
        connection
            .batch_execute(&format!("begin; {statement}"))
            .await
            .unwrap();
        Self(connection)
    }

    pub(crate) async fn release(self) {
        self.0.batch_execute("commit").await.unwrap();
    }
}

impl World {
    /// The resource manager of a newly started service with prepared transactions.
    pub(crate) async fn preparing_with(&self, options: Options) -> Postgres {
        self.start_with(options).await
    }

    /// The only value of a query.
    pub(crate) async fn number(&self, query: &str) -> i64 {
        let row = self
            .client
            .query_one(&format!("select ({query})::bigint"), &[])
            .await;
        row.unwrap().get(0)
    }

    pub(crate) async fn run(&self, statements: &str) {
        self.client.batch_execute(statements).await.unwrap();
    }
}
