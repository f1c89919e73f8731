//! What the suite for all databases needs of MariaDB and MySQL.

use mysql_async::prelude::Queryable as _;
pub(crate) use unanimo_mariadb::MariaDbOptions as Options;
use unanimo_mariadb::{BatchReservation, BoxError, Escrow, EscrowError, MariaDb, Reservations, Xa};
pub(crate) use unanimo_mariadb::{Reservations as Manager, Sql as Connection};
use unanimo_participant::{Bytes, ParticipantOptions};

use crate::support::{
    Script, Scripts, TIMEOUT, World, by_flavor, connect_with_retry, open_xa, with_patient_logins,
};
pub(crate) use crate::support::{is_check_violation, numbers};

pub(crate) type Holds = unanimo_mariadb::Holds<Scripts>;

pub(crate) const NOW: &str = "utc_timestamp(6)";
pub(crate) const RESERVATIONS: &str = "unanimo_branches";
/// Inserts a row into `updates` for each update of a row in `accounts`.
pub(crate) const COUNT_UPDATES: &str =
    "create trigger counted after update on accounts for each row insert into updates values (1)";
pub(crate) const SHORT_SLEEP: &str = "do sleep(0.05)";

/// An operation with these statements for `reserve`, `confirm` and `cancel`.
pub(crate) fn plan([reserve, confirm, cancel]: [&[&str]; 3]) -> Bytes {
    let script = Script {
        confirm: Script::new(confirm).reserve,
        cancel: Script::new(cancel).reserve,
        ..Script::new(reserve)
    };
    script.bytes()
}

/// The resource manager of a service with reservations. Its timeouts equal the cluster's voting timeout.
pub(crate) async fn connect_reserving(url: &str, participant: &ParticipantOptions) -> Reservations<Scripts> {
    let mut options = Options::new(with_patient_logins(url), participant);
    (options.operation_timeout, options.lock_timeout) = (10 * TIMEOUT, 10 * TIMEOUT);
    connect_with_retry(|| MariaDb::connect_with(options.clone()))
        .await
        .reservation(Scripts)
}

pub(crate) async fn connect_batching<R: BatchReservation<Connection>>(
    options: Options,
    service: R,
) -> Manager<R> {
    let server = connect_with_retry(|| MariaDb::connect_with(options.clone())).await;
    server.batch_reservation(service)
}

/// Takes the strongest lock on `accounts` that a prepared transaction can hold.
pub(crate) const LOCK_ACCOUNTS: &str = "update accounts set cents = cents + 1";

/// A table for escrow, whose balance needs quotes, and whose pending amounts have another type.
pub(crate) const UNUSUAL_COLUMNS: &str = "create table items (id int primary key, `Order` int not null, \
     sold int unsigned not null, due int unsigned not null)";

/// The clause for a check constraint that the server does not enforce, if it has one.
pub(crate) async fn not_enforced(_: &World) -> Option<&'static str> {
    by_flavor(None, Some("not enforced"))
}

/// Runs a statement as other code of the service, and returns whether it succeeds.
pub(crate) async fn is_accepted(world: &World, statement: &str) -> bool {
    world.connect().await.query_drop(statement).await.is_ok()
}

pub(crate) async fn connect_escrow(options: Options, escrow: Escrow) -> Result<Manager<Escrow>, EscrowError> {
    let server = connect_with_retry(|| MariaDb::connect_with(options.clone())).await;
    server.escrow(escrow).await
}

pub(crate) async fn run_statement(sql: &mut Connection, statement: &str) -> Result<(), BoxError> {
    Ok(sql.query_drop(statement).await?)
}

/// As [`connect_reserving`], for a service with XA.
pub(crate) async fn connect_preparing(url: &str, participant: &ParticipantOptions) -> Xa {
    let mut options = Options::new(with_patient_logins(url), participant);
    (options.operation_timeout, options.lock_timeout) = (10 * TIMEOUT, 10 * TIMEOUT);
    open_xa(options).await
}

/// An operation for a prepared transaction.
pub(crate) fn operation(statements: &[&str]) -> Bytes {
    Script::new(statements).bytes()
}

/// An open transaction that keeps the locks of a statement.
pub(crate) struct RowLock(mysql_async::Conn);

impl RowLock {
    pub(crate) async fn take(world: &World, statement: &str) -> Self {
        let mut connection = world.connect().await;
        connection
            .query_drop(format!("start transaction; {statement}"))
            .await
            .unwrap();
        Self(connection)
    }

    pub(crate) async fn release(mut self) {
        self.0.query_drop("commit").await.unwrap();
    }
}

impl World {
    /// The resource manager of a newly started service with prepared transactions.
    pub(crate) async fn preparing_with(&self, options: Options) -> Xa {
        self.xa_with(options).await
    }

    /// The only value of a query.
    pub(crate) async fn number(&self, query: &str) -> i64 {
        self.rows(query).await[0]
    }

    /// Every world has its stock.
    pub(crate) async fn with_stock(name: &str) -> Self {
        Self::new(name).await
    }
}
