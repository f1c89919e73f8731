//! The SQL before and after a service's `confirm` and `cancel`: reads the reservation, and afterwards turns
//! it into a mark or deletes it.

use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use unanimo_core::participant::must_apply;
use unanimo_participant::database::reservations::steps::{self, End};
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::{Cause, Driver};
use unanimo_sql::postgres::quoting::literal;

use super::{Reservation, Reservations};
use crate::branch::session::{Session, explain_commit_error, explain_error};
use crate::branch::standby_barrier;
use crate::connections::failure::{ENDED, Failure};
use crate::connections::statements::Echo;
use crate::marks::{ENABLE_WARNINGS, FORCE_SYNCHRONOUS_COMMIT};
use crate::server::{Server, TIMEOUT};
use crate::{hold_table, reservation_table as table};

const DONE: Echo = Echo("done");

impl<R: Reservation<D::Connection>, D: Driver> Reservations<R, D> {
    /// Inserts the reservation's row, which holds the operation, in the SQL transaction in which the service
    /// has reserved. Commits, unless the journal is shared.
    pub(super) async fn add_reservation(
        &self,
        session: &mut Session<D>,
        operation: &[u8],
    ) -> Result<(), Failure> {
        let insert = table::insert(&self.database.server().names, operation);
        let statements = format!("{}; {insert}", session.reset.before_commit());
        match self.database.shares_journal() {
            true => run_with_echo(session, &statements).await,
            false => commit(self.database.server(), session, &statements).await,
        }
    }

    /// Whether a reservation was committed although the reply was lost. First kills the connection, because
    /// it may still be committing.
    pub(super) async fn rewrite_reservation(
        &self,
        transaction: TransactionId,
        application: &str,
    ) -> Result<bool, ResourceError> {
        self.database.server().end_connection(application).await?;
        let rewrite = table::rewrite(&self.database.server().names, transaction);
        Ok(!self.database.server().rows(&rewrite).await?.is_empty())
    }

    /// Applies a decision. Idempotent. Returns false if there is no reservation.
    pub(super) async fn end(&self, transaction: TransactionId, end: End) -> Result<bool, ResourceError> {
        let names = &self.database.server().names;
        let sessions = self.database.sessions();
        let _permit = sessions.decision_queue().admit_decision(TIMEOUT).await?;
        let mut session = sessions.begin_decision(transaction).await?;
        let locked = run(&mut session, &table::lock(names)).await?;
        let (is_applied, operation, xid) = match locked.as_slice() {
            [is_applied, operation, xid] => (is_applied == "t", operation, xid),
            _ => {
                session.rollback().await?;
                return Ok(false);
            }
        };
        if must_apply(is_applied) {
            let (operation, mut own) = (
                hex::decode(operation).unwrap_or_default(),
                self.steps(&mut session),
            );
            let applying = steps::apply::<Self, _>(&mut own, transaction, end, &operation);
            let Ok(applied) = timeout(TIMEOUT, applying).await else {
                // PostgreSQL 13 does not notice a closed connection during a statement, and would keep the
                // locks.
                let outcome = match session.rollback_or_kill(self.database.server()).await {
                    Ok(()) => "was rolled back".to_owned(),
                    Err(error) => format!("may still hold its locks: {error}"),
                };
                let method = match end {
                    End::Confirm => "confirm",
                    End::Cancel => "cancel",
                };
                return Err(ResourceError::unavailable(format!(
                    "the service's {method} took longer than {TIMEOUT:?}, and {outcome}"
                )));
            };
            if let Err(failure) = applied {
                // Rolls back immediately, because the next attempt needs the rows. If this fails, the
                // connection is closed, and the server rolls back.
                let _ = session.rollback_or_kill(self.database.server()).await;
                return Err(match failure {
                    // The service has closed the guard's cursor and committed, so a retry would repeat
                    // effects.
                    Failure::No(_) | Failure::Ended if self.has_committed(xid).await? => {
                        let reason = failure.into_reason()?;
                        ResourceError::promise_lost(format!("{ENDED}, and then failed: {reason}"))
                    }
                    failure => failure.into(),
                });
            }
        }
        let mark = match end {
            // A repeated commit writes the mark again, so that it waits until the first commit is durable.
            End::Confirm => table::leave_mark(names),
            End::Cancel if is_applied => {
                session.rollback().await?;
                return Err(ResourceError::promise_lost(
                    "it is committed and cannot be cancelled",
                ));
            }
            End::Cancel => table::cancel(names, transaction, self.database.shares_journal()),
        };
        match commit_after_service(self.database.server(), &mut session, &mark).await {
            Ok(()) => {
                session.end();
                Ok(true)
            }
            // The service's method has ended the SQL transaction itself, so a retry would repeat the changes
            // that it has committed.
            Err(Failure::Ended) => Err(ResourceError::promise_lost(ENDED)),
            Err(failure) => Err(failure.into()),
        }
    }

    async fn has_committed(&self, xid: &str) -> Result<bool, ResourceError> {
        let check = format!("select 1 where pg_xact_status({}) = 'committed'", literal(xid));
        Ok(!self.database.server().rows(&check).await?.is_empty())
    }
}

/// Runs this library's statements before a service's method.
pub(super) async fn run<D: Driver>(
    session: &mut Session<D>,
    statements: &str,
) -> Result<Vec<String>, Failure> {
    execute(session, statements, explain_error::<D>).await
}

/// Like [`commit`], after the service's last statement. Resets the session first.
pub(super) async fn commit_after_service<D: Driver>(
    server: &Server,
    session: &mut Session<D>,
    statements: &str,
) -> Result<(), Failure> {
    let statements = format!("{}; {statements}", session.reset.before_commit());
    commit(server, session, &statements).await
}

/// Runs statements, and commits durably. Fails if the replies of the connection lag.
pub(super) async fn commit<D: Driver>(
    server: &Server,
    session: &mut Session<D>,
    statements: &str,
) -> Result<(), Failure> {
    let probe = standby_barrier::probe::<D>();
    let statements = with_commit(statements, probe);
    session.note_commit();
    let mut reply = execute(session, &statements, explain_commit_error::<D>).await?;
    let probed = probe.and_then(|_| reply.pop());
    DONE.check(&reply).map_err(Failure::Unavailable)?;
    standby_barrier::wait(server, probed).await
}

/// The echo precedes the commit: the server defers a cancellation during a commit to the next statement,
/// whose error would then be mistaken for a failed commit.
fn with_commit(statements: &str, probe: Option<&str>) -> String {
    let probe = probe.map_or_else(String::new, |probe| format!(", {probe}"));
    format!(
        "{statements}; select {FORCE_SYNCHRONOUS_COMMIT}, {ENABLE_WARNINGS}; {}{probe}; commit",
        DONE.query()
    )
}

/// Runs statements without a result. Fails if the replies of the connection lag.
pub(super) async fn run_with_echo<D: Driver>(
    session: &mut Session<D>,
    statements: &str,
) -> Result<(), Failure> {
    let reply = execute(
        session,
        &format!("{statements}; {}", DONE.query()),
        explain_error::<D>,
    )
    .await?;
    DONE.check(&reply).map_err(Failure::Unavailable)
}

async fn execute<D: Driver>(
    session: &mut Session<D>,
    statements: &str,
    explain: fn(BoxError) -> Failure,
) -> Result<Vec<String>, Failure> {
    let running = D::run(session.connection(), statements);
    let Ok(answered) = timeout(TIMEOUT, running).await else {
        let error = format!("the server did not answer within {TIMEOUT:?}");
        return Err(Failure::Unavailable(error.into()));
    };
    answered.map_err(|error| match D::cause(&*error) {
        Some(Cause::Server {
            code,
            table: Some(table::TABLE | hold_table::TABLE),
            ..
        }) if code == SqlState::NOT_NULL_VIOLATION.code() => Failure::Ended,
        Some(Cause::Server {
            code,
            table: Some(table::TABLE),
            ..
        }) if code == SqlState::UNIQUE_VIOLATION.code() => {
            Failure::defect("the transaction has reserved before")
        }
        _ => session.explain(error, explain),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_statement_follows_a_commit() {
        assert!(with_commit("select 1", None).ends_with("; select 'done'; commit"));
    }
}
