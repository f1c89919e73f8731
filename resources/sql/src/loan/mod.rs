//! Lends an SQL transaction to a service's code: an HTTP handler, the handler of a message, or the step of a
//! saga.
//!
//! The library begins the transaction, writes its own row into it (a key, a mark), lets the service run any
//! SQL, and commits. That code was rarely written for this purpose. It calls a helper with its own `BEGIN`
//! and `COMMIT`, ignores an error, or switches to a tenant's role and schema. None of this may commit half of
//! the work, or reach the next borrower of the connection. Three measures see to that:
//!
//! - **A guard** lives as long as the transaction. [`Loan::take_back`] removes it, and so notices a
//!   transaction that has ended or failed. On PostgreSQL the guard also makes the server refuse a `COMMIT`.
//!   MariaDB and MySQL cannot refuse one outside of XA, so there the caller has to look whether its own row
//!   is committed, and set the work aside.
//! - **The session is read-only**, and only the lent transaction may write. Statements after a stray
//!   `ROLLBACK` fail, instead of committing one by one. Behind a pooler the session is not ours to change, so
//!   there they are only detected.
//! - **A reset** restores the session that the login has made, before the connection serves anyone else.
//!
//! The modules [`postgres`] and [`mariadb`] have each server's statements, which participants use as well.

pub mod mariadb;
pub mod postgres;
mod refusal;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thiserror::Error;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use unanimo_values::error_chain;

use crate::check::ServerCheck;
use crate::database::{Connection, Database, Step};
use crate::database_pool::{LoginError, TIMEOUT, check_standbys, with_default_timeout};
use crate::pool::{Dialer, Lease, Pool};
use crate::schema::Schema;
use crate::sql::{BoxError, Dialect, Sql as _, Value};

pub use refusal::is_refused_data;
pub(crate) use refusal::postgres_state;

/// The name of the guard. The server's error names it if it is missing.
const GUARD: &str = "unanimo_guard";

/// The longest timeout that all servers accept.
const MAX_TIMEOUT: Duration = Duration::from_secs(20 * 24 * 60 * 60);

/// A pool of connections whose transactions are lent to a service's code.
pub struct Lender<D: Database>(Pool<LenderDialer<D>>);

/// An open SQL transaction. Dropping it closes the connection, and the server rolls back.
pub struct Loan<C> {
    lease: Lease<LentSession<C>>,
    /// Whether the service's code has had the connection. Atomic, because a driver may run statements through
    /// a shared reference.
    is_lent: AtomicBool,
    is_guarded: bool,
}

/// The isolation level of a loan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// That of the database or its user, but at least read committed.
    Default,
    /// For the library's own statements.
    ReadCommitted,
}

/// Why a loan has failed, other than by an error of the database.
#[derive(Debug, Error)]
pub enum LoanError {
    /// All connections stayed in use until the deadline.
    #[error("all connections are in use")]
    NoConnection,
    /// The service's code has ended the transaction.
    #[error(
        "the service's code has ended its SQL transaction (COMMIT, ROLLBACK, on MariaDB also START TRANSACTION or DDL), or has continued \
         after a deadlock: use savepoints instead, and return errors"
    )]
    Ended,
}

struct LenderDialer<D> {
    database: D,
    size: usize,
    timeout: Duration,
    check: ServerCheck,
    owns_sessions: OnceCell<bool>,
}

/// A connection, and how its session is restored.
struct LentSession<C> {
    connection: C,
    baseline: Baseline,
}

enum Baseline {
    Postgres(postgres::Baseline),
    MariaDb(mariadb::Baseline),
}

impl<D: Database> Dialer for LenderDialer<D> {
    type Connection = LentSession<D::Connection>;
    type Error = LoginError;

    async fn connect(&self) -> Result<Self::Connection, LoginError> {
        let mut connection = self.database.connect().await?;
        self.check.run(&mut connection).await?;
        let baseline = match connection.dialect() {
            Dialect::Postgres => {
                let probe = self
                    .owns_sessions
                    .get_or_try_init(|| self.database.owns_sessions());
                let owns_session = connection.owns_session() || *probe.await?;
                Baseline::Postgres(
                    postgres::Baseline::new(&mut connection, owns_session, self.timeout).await?,
                )
            }
            Dialect::MariaDb => {
                Baseline::MariaDb(mariadb::Baseline::new(&mut connection, self.timeout).await?)
            }
        };
        Ok(LentSession { connection, baseline })
    }

    async fn admit_replacement(&self, new: &mut Self::Connection) -> Result<(), LoginError> {
        Ok(check_standbys(&mut new.connection, self.size).await?)
    }

    async fn ping(idle: &mut Self::Connection) -> bool {
        idle.connection.execute("select 1", &[]).await.is_ok()
    }
}

impl<D: Database> Lender<D> {
    /// A pool of at most `size` connections. The server ends a loan that is idle for `timeout`, which
    /// releases the locks of a dead or paused process. `timeout` also limits each statement, unless the
    /// service has a limit of its own.
    pub fn new(database: D, size: usize, timeout: Duration) -> Self {
        Self::for_tables(database, size, timeout, &[])
    }

    /// As [`new`](Self::new), for a pool that lends nothing while one of these tables is unfit for use.
    pub fn for_tables(
        database: D,
        size: usize,
        timeout: Duration,
        tables: &'static [&'static Schema],
    ) -> Self {
        let dialer = LenderDialer {
            database,
            size,
            timeout: timeout.min(MAX_TIMEOUT),
            check: ServerCheck::with_tables(tables),
            owns_sessions: OnceCell::new(),
        };
        Self(Pool::new(dialer, size))
    }

    /// Begins a transaction.
    ///
    /// # Errors
    ///
    /// As [`lease`](Self::lease), or a statement has failed.
    pub async fn begin(&self, isolation: Isolation) -> Result<Loan<D::Connection>, BoxError> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut loan = self.lease(deadline).await?;
            match loan.start(isolation, &[]).await {
                Ok(_) => return Ok(loan),
                Err(_) if loan.was_idle() => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits for a connection until the deadline. The caller [starts](Loan::start) the transaction, and takes
    /// another connection if that fails on one that [was idle](Loan::was_idle).
    ///
    /// # Errors
    ///
    /// [`LoanError::NoConnection`], or the server is unreachable, unsuitable, or lacks its synchronous
    /// standby.
    pub async fn lease(&self, deadline: Instant) -> Result<Loan<D::Connection>, BoxError> {
        let permit = self.0.permit(deadline).await.ok_or(LoanError::NoConnection)?;
        Ok(Loan {
            lease: self
                .0
                .lease(permit, TIMEOUT)
                .await
                .map_err(|LoginError(error)| error)?,
            is_lent: AtomicBool::new(false),
            is_guarded: false,
        })
    }
}

impl<C: Connection> Loan<C> {
    /// Begins the transaction, and runs the library's first statements in it, which must change no rows.
    /// Returns their row counts on PostgreSQL.
    ///
    /// # Errors
    ///
    /// A statement has failed. Drop the loan.
    pub async fn start(&mut self, isolation: Isolation, first: &[Step<'_>]) -> Result<Vec<u64>, BoxError> {
        self.is_guarded = true;
        let LentSession { connection, baseline } = &mut *self.lease;
        match baseline {
            Baseline::Postgres(baseline) => baseline.begin(connection, isolation, first).await,
            Baseline::MariaDb(_) => mariadb::begin(connection, isolation, first)
                .await
                .map(|()| Vec::new()),
        }
    }

    /// Rolls back a transaction that was not lent, and begins another one on the same connection.
    ///
    /// # Errors
    ///
    /// A statement has failed. Drop the loan.
    pub async fn restart(&mut self) -> Result<(), BoxError> {
        self.connection().rollback().await?;
        self.start(Isolation::Default, &[]).await.map(drop)
    }

    /// Whether the connection was idle in the pool, in which case the server may have closed it.
    pub fn was_idle(&self) -> bool {
        self.lease.was_idle
    }

    /// The SQL dialect of the server.
    pub fn dialect(&self) -> Dialect {
        self.lease.connection.dialect()
    }

    /// The connection, for the library's statements: before it is lent, or after it is taken back.
    pub fn connection(&mut self) -> &mut C {
        &mut self.lease.connection
    }

    /// The connection, for the service's code.
    pub fn lend(&mut self) -> &mut C {
        *self.is_lent.get_mut() = true;
        &mut self.lease.connection
    }

    /// Like [`lend`](Self::lend), for drivers that run statements through a shared reference.
    pub fn lend_shared(&self) -> &C {
        self.is_lent.store(true, Ordering::Relaxed);
        &self.lease.connection
    }

    /// Whether the service's code has had the connection.
    pub fn is_lent(&self) -> bool {
        self.is_lent.load(Ordering::Relaxed)
    }

    /// Ends the service's part: checks that the transaction is intact, and gives the library's statements
    /// their role and schema back. A commit does this, unless it is done.
    ///
    /// # Errors
    ///
    /// [`LoanError::Ended`], an error that the service has ignored, or a deferred constraint. Drop the loan.
    pub async fn take_back(&mut self) -> Result<(), BoxError> {
        if !self.is_guarded {
            return Ok(());
        }
        let is_lent = self.is_lent();
        let LentSession { connection, baseline } = &mut *self.lease;
        let taken = match baseline {
            Baseline::Postgres(baseline) => baseline.take_back(connection, is_lent).await,
            Baseline::MariaDb(baseline) => baseline.take_back(connection, is_lent).await,
        };
        // Looks at the text, because the type of the error depends on the driver.
        taken.map_err(|error| match error_chain(&*error).contains(GUARD) {
            true => LoanError::Ended.into(),
            false => error,
        })?;
        self.is_guarded = false;
        Ok(())
    }

    /// Commits, and returns the connection to the pool.
    ///
    /// # Errors
    ///
    /// As [`take_back`](Self::take_back), or the commit has failed, or its outcome is unknown.
    pub async fn commit(mut self) -> Result<(), BoxError> {
        self.take_back().await?;
        self.connection().commit().await?;
        self.release(true);
        Ok(())
    }

    /// Like [`commit`](Self::commit), after a last statement of the library.
    ///
    /// # Errors
    ///
    /// As [`commit`](Self::commit).
    pub async fn commit_with(
        mut self,
        statement: &'static str,
        values: &[Value<'_>],
    ) -> Result<(), BoxError> {
        self.take_back().await?;
        self.connection().commit_with(statement, values).await?;
        self.release(true);
        Ok(())
    }

    /// Rolls back, and keeps the connection if it still works. Waits for a statement that the service has
    /// abandoned.
    pub async fn roll_back(mut self) {
        if with_default_timeout(self.connection().rollback()).await.is_ok() {
            self.release(false);
        }
    }

    /// Returns the connection to the pool. A reset that is still due runs in the background, because the
    /// caller need not wait for it.
    fn release(self, has_committed: bool) {
        let is_lent = self.is_lent();
        let mut lease = self.lease;
        // On PostgreSQL the reset was part of the transaction.
        if !is_lent || has_committed && matches!(lease.baseline, Baseline::Postgres(_)) {
            return lease.release();
        }
        tokio::spawn(async move {
            let LentSession { connection, baseline } = &mut *lease;
            let reset = match baseline {
                Baseline::Postgres(baseline) => with_default_timeout(baseline.reset(connection)).await,
                Baseline::MariaDb(baseline) => with_default_timeout(baseline.reset(connection)).await,
            };
            if reset.is_ok() {
                lease.release();
            }
        });
    }
}
