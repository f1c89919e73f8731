//! The SQL before and after a service's `confirm` and `cancel`: reads the reservation, and stores the mark of its end.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::SimpleQueryRow;
use tokio_postgres::error::SqlState;
use unanimo_core::participant::must_apply;
use unanimo_participant::{ResourceError, TransactionId};

use super::{Request, Reservation, Reservations, hold_table, table};
use crate::branch::database::Database;
use crate::branch::session::{Session, explained};
use crate::branch::settings::SessionSettings;
use crate::connections::connection::column;
use crate::connections::driver::{BoxError, Cause, Driver};
use crate::connections::failure::Failure;
use crate::connections::pool::{NoConnection, Pool};
use crate::server::TIMEOUT;

/// The settings for decisions and holds. After the lock timeout a decision is retried.
const SETTINGS: SessionSettings = SessionSettings {
    lock_timeout: Duration::from_secs(10),
    idle_timeout: TIMEOUT,
    checks_client: false,
};

const ENDED: &str = "the service ended its SQL transaction itself (COMMIT or ROLLBACK; what it committed stays), or changed application_name";

/// What the decision does with a reservation.
#[derive(Clone, Copy)]
pub(super) enum End {
    Confirm,
    Cancel,
}

/// A reservation without a decision.
pub(crate) struct OpenReservation {
    pub(crate) transaction: TransactionId,
    pub(crate) age: Duration,
    /// Whether this run has made the reservation.
    pub(crate) is_from_this_run: bool,
}

impl<R: Reservation<D::Connection>, D: Driver> Reservations<R, D> {
    /// Applies a decision. Idempotent. Returns false if there is no reservation.
    pub(super) async fn end(&self, transaction: TransactionId, end: End) -> Result<bool, ResourceError> {
        let names = &self.database.server.names;
        let mut session = self.database.begin_decision(transaction).await?;
        let locked = run(&mut session, &table::lock(names, transaction)).await?;
        let (is_applied, operation) = match locked.as_slice() {
            [is_applied, operation] => (is_applied == "t", operation),
            _ => {
                roll_back(session).await?;
                return Ok(false);
            }
        };
        if must_apply(is_applied) {
            let applying = self.apply(&mut session, transaction, end, operation);
            let Ok(applied) = timeout(TIMEOUT, applying).await else {
                let method = match end {
                    End::Confirm => "confirm",
                    End::Cancel => "cancel",
                };
                return Err(ResourceError::unavailable(format!(
                    "the service's {method} took longer than {TIMEOUT:?}, and was rolled back"
                )));
            };
            if let Err(failure) = applied {
                // Rolls back immediately, because the next attempt needs the rows. If this fails, the connection is closed, and the
                // server rolls back.
                let _ = roll_back(session).await;
                return Err(failure.into());
            }
        }
        let mark = match end {
            End::Confirm => table::confirm(names, transaction),
            End::Cancel if is_applied => {
                roll_back(session).await?;
                return Err(ResourceError::promise_lost(
                    "it is committed and cannot be cancelled",
                ));
            }
            End::Cancel => table::cancel(names, transaction, self.database.shares_journal),
        };
        match run(&mut session, &mark).await {
            Ok(_) => {
                session.end();
                Ok(true)
            }
            // A retry would commit the first part of the method again.
            Err(Failure::Refused(reason)) if reason == ENDED => Err(ResourceError::promise_lost(ENDED)),
            Err(failure) => Err(failure.into()),
        }
    }

    async fn apply(
        &self,
        session: &mut Session<D>,
        transaction: TransactionId,
        end: End,
        operation: &str,
    ) -> Result<(), Failure> {
        let request = Self::read(&hex::decode(operation).unwrap_or_default()).map_err(unreadable)?;
        let applied = match (request, end) {
            (Request::Operation(operation), End::Confirm) => {
                self.service.confirm(session.connection(), &operation).await
            }
            (Request::Operation(operation), End::Cancel) => {
                self.service.cancel(session.connection(), &operation).await
            }
            (Request::Holds(holds), end) => return self.end_holds(session, transaction, &holds, end).await,
        };
        applied.map_err(Failure::of::<D>)
    }
}

/// The failure for a stored operation that cannot be parsed. It is not final: a later version of the service may parse the operation.
pub(super) fn unreadable(error: BoxError) -> Failure {
    Failure::Refused(format!("cannot read the operation that was reserved: {error}"))
}

impl<D: Driver> Database<D> {
    /// Stores a reservation with its operation in the SQL transaction that made it. Commits, unless the journal is shared.
    pub(super) async fn add_reservation(
        &self,
        session: &mut Session<D>,
        operation: &[u8],
    ) -> Result<(), Failure> {
        let mut insert = table::insert(&self.server.names, operation);
        if !self.shares_journal {
            insert = format!("{insert}; {}", table::commit());
        }
        run(session, &insert).await.map(drop)
    }

    /// Whether a reservation was committed although the reply was lost. First kills the connection, because it may still be committing.
    pub(super) async fn keep_reservation(
        &self,
        transaction: TransactionId,
        application: &str,
    ) -> Result<bool, ResourceError> {
        self.server.end_connection(application).await?;
        let keep = table::keep(&self.server.names, transaction);
        Ok(!self.server.rows(&keep).await?.is_empty())
    }

    /// Whether a transaction has a reservation, or was committed since.
    pub(crate) async fn has_reserved(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let find = table::find(&self.server.names, transaction);
        Ok(!self.server.rows(&find).await?.is_empty())
    }

    /// The reservations without a decision.
    pub(crate) async fn reservations(&self) -> Result<Vec<OpenReservation>, ResourceError> {
        let rows = self
            .server
            .rows(&table::select_undecided(&self.server.names))
            .await?;
        let read = |row: &SimpleQueryRow| {
            let age = column(Some(row), 1).parse().ok()?;
            Some(OpenReservation {
                transaction: column(Some(row), 0).parse().ok()?,
                age: Duration::try_from_secs_f64(age).ok()?,
                is_from_this_run: column(Some(row), 2) == "t",
            })
        };
        Ok(rows.iter().filter_map(read).collect())
    }

    /// Begins the SQL transaction of a decision.
    async fn begin_decision(&self, transaction: TransactionId) -> Result<Session<D>, ResourceError> {
        self.begin_on(&self.decisions, transaction).await
    }

    /// Begins an SQL transaction that ends with an ordinary commit, on a connection of this pool.
    pub(super) async fn begin_on(
        &self,
        pool: &Pool<D>,
        transaction: TransactionId,
    ) -> Result<Session<D>, ResourceError> {
        loop {
            let mut lease = match pool.take(TIMEOUT).await {
                Ok(lease) => lease,
                Err(NoConnection::Busy) => {
                    let error = "all connections for confirmations, or for holds, are in use";
                    return Err(ResourceError::unavailable(error));
                }
                Err(NoConnection::Failed(error)) => return Err(ResourceError::unavailable(error)),
            };
            let was_idle = lease.was_idle;
            let sets_timeout = lease.is_new && !lease.is_pooled;
            let beginning = async {
                if sets_timeout {
                    // If this timeout interrupted a commit that waits for a synchronous standby, the server would report success.
                    let set = D::run(&mut lease.connection, "set statement_timeout = 0").await;
                    set.map_err(Failure::of::<D>)?;
                }
                let application = self.application_of(&lease);
                Session::<D>::begin(lease, transaction, application, SETTINGS, None).await
            };
            match timeout(TIMEOUT, beginning)
                .await
                .map_err(ResourceError::unavailable)?
            {
                Ok(Some(session)) => return Ok(session),
                // Cannot happen: no lock was requested.
                Ok(None) => {}
                // The server has closed the connection while it was idle.
                Err(Failure::Unavailable(_)) if was_idle => {}
                Err(failure) => return Err(failure.into()),
            }
        }
    }
}

pub(super) async fn roll_back<D: Driver>(session: Session<D>) -> Result<(), ResourceError> {
    let rolled_back = timeout(TIMEOUT, session.rollback()).await;
    rolled_back
        .map_err(ResourceError::unavailable)?
        .map_err(ResourceError::unavailable)
}

/// Runs this library's statements in the SQL transaction of a service's method.
pub(super) async fn run<D: Driver>(
    session: &mut Session<D>,
    statements: &str,
) -> Result<Vec<String>, Failure> {
    // Resets the role first, because the service may have set a role without privileges on these tables.
    let statements = format!("{}; {statements}", session.own_role());
    let running = D::run(session.connection(), &statements);
    let Ok(answered) = timeout(TIMEOUT, running).await else {
        let error = format!("the server did not answer within {TIMEOUT:?}");
        return Err(Failure::Unavailable(error.into()));
    };
    answered.map_err(|error| match D::cause(&*error) {
        Some(Cause::Server {
            code,
            table: Some(table::TABLE | hold_table::TABLE),
            ..
        }) if code == SqlState::NOT_NULL_VIOLATION.code() => Failure::Refused(ENDED.to_owned()),
        Some(Cause::Server {
            code,
            table: Some(table::TABLE),
            ..
        }) if code == SqlState::UNIQUE_VIOLATION.code() => {
            Failure::Refused("the transaction has reserved before".to_owned())
        }
        _ => explained::<D>(error),
    })
}
