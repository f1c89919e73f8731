//! The SQL before and after a service's `confirm` and `cancel`: reads the reservations, and afterwards turns
//! them into marks or deletes them.

use tokio::time::timeout;
use unanimo_core::participant::must_apply;
use unanimo_participant::database::reservations::steps::{self, End};
use unanimo_participant::database::reservations::{Decided, Member, method_timeout};
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::quoting::literal;

use super::Reservations;
use super::statements::{DELETE, DELETE_RECORDS, FINISH, LOCATE, LOCK, MARK, array, commit, prepare, run};
use crate::branch::session::Session;
use crate::branch::settings::Scope;
use crate::connections::failure::{ENDED, Failure};
use crate::row_key::use_index;
use crate::server::TIMEOUT;

/// Precedes a batch of several decisions, which would otherwise all wait for the row that one of them needs.
const SHORT_LOCK_TIMEOUT: &str = "set local lock_timeout = '500ms'; ";

/// The locked rows of a batch.
struct LockedRows {
    /// The server's id of the SQL transaction.
    xid: String,
    undecided: Vec<Member>,
    /// The number of marks.
    marks: usize,
}

impl<R: 'static, D: Driver> Reservations<R, D> {
    /// Applies a decision to a batch. Idempotent.
    pub(super) async fn decide(&self, batch: &[TransactionId], end: End) -> Result<Decided, ResourceError> {
        let (server, sessions) = (self.database.server(), self.database.sessions());
        let _permit = sessions
            .decision_queue()
            .admit_batch(batch.len(), TIMEOUT)
            .await?;
        let mut session = sessions.begin_decision(batch[0]).await?;
        let (owner, transactions) = (server.names.owner(), array(batch));
        let rows = [owner.as_str(), &transactions];
        let record_end = self.end_statements(&mut session, end, rows).await?;
        let locked = lock(&mut session, rows, batch.len()).await?;
        let skipped = match steps::find_misfits(&self.shared.service, batch, &locked.undecided) {
            Some(misfits) => Some(Ok(Decided::Without(misfits))),
            None if locked.undecided.is_empty() && locked.marks == 0 => Some(Ok(Decided::Missing)),
            None if locked.marks > 0 && matches!(end, End::Cancel) => Some(Err(ResourceError::promise_lost(
                "it is committed and cannot be cancelled",
            ))),
            None => None,
        };
        if let Some(skipped) = skipped {
            session.rollback().await?;
            return skipped;
        }
        let mut own = self.steps(&mut session);
        // A repeated commit only writes the mark again, so that it waits until the first commit is durable.
        let within = method_timeout(batch.len(), TIMEOUT);
        let applied = match must_apply(locked.marks > 0) {
            true => timeout(within, steps::apply(&mut own, end, &locked.undecided)).await,
            false => Ok(Ok(())),
        };
        let statements = format!("{}; {record_end}", own.before_commit());
        match applied {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => return Err(self.explain_failure(session, failure, &locked.xid).await?),
            Err(_) => {
                // PostgreSQL 13 does not notice a closed connection during a statement, and would keep the
                // locks.
                let outcome = match session.rollback_or_kill(server).await {
                    Ok(()) => "was rolled back".to_owned(),
                    Err(error) => format!("may still hold its locks: {error}"),
                };
                let method = match end {
                    End::Confirm => "confirm",
                    End::Cancel => "cancel",
                };
                return Err(ResourceError::unavailable(format!(
                    "the service's {method} took longer than {within:?}, and {outcome}"
                )));
            }
        }
        match commit(server, &mut session, &statements).await {
            Ok(()) => {
                session.end();
                Ok(Decided::Applied)
            }
            // The service's method has ended the SQL transaction itself, so a retry would repeat the changes
            // that it has committed.
            Err(Failure::Ended) => Err(ResourceError::promise_lost(ENDED)),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Prepares the session, and returns the statements that record the end of these rows.
    async fn end_statements(
        &self,
        session: &mut Session<D>,
        end: End,
        rows: [&str; 2],
    ) -> Result<String, Failure> {
        prepare(session, &[&LOCK, &FINISH]).await?;
        if let End::Confirm = end {
            prepare(session, &[&MARK]).await?;
            return Ok(MARK.call(session.lease(), &rows));
        }
        prepare(session, &[&LOCATE, &DELETE]).await?;
        let mut statements = vec![
            use_index(Scope::Transaction),
            LOCATE.call(session.lease(), &rows),
            DELETE.call(session.lease(), &rows[..1]),
        ];
        if self.database.shares_journal() {
            prepare(session, &[&DELETE_RECORDS]).await?;
            statements.push(DELETE_RECORDS.call(session.lease(), &rows));
        }
        Ok(statements.join("; "))
    }

    /// Rolls back after a failure of the service's method, and returns the error for the participant.
    async fn explain_failure(
        &self,
        session: Session<D>,
        failure: Failure,
        xid: &str,
    ) -> Result<ResourceError, ResourceError> {
        // Rolls back immediately, because the next attempt needs the rows. If this fails, the connection is
        // closed, and the server rolls back.
        let _ = session.rollback_or_kill(self.database.server()).await;
        Ok(match failure {
            // The service has closed the guard's cursor and committed, so a retry would repeat effects.
            Failure::No(_) | Failure::Ended if self.has_committed(xid).await? => {
                let reason = failure.into_reason()?;
                ResourceError::promise_lost(format!("{ENDED}, and then failed: {reason}"))
            }
            failure => failure.into(),
        })
    }

    async fn has_committed(&self, xid: &str) -> Result<bool, ResourceError> {
        let check = format!("select 1 where pg_xact_status({}) = 'committed'", literal(xid));
        Ok(!self.database.server().rows(&check).await?.is_empty())
    }
}

async fn lock<D: Driver>(
    session: &mut Session<D>,
    rows: [&str; 2],
    size: usize,
) -> Result<LockedRows, Failure> {
    let limit = if size > 1 { SHORT_LOCK_TIMEOUT } else { "" };
    let lock = format!("{limit}{}", LOCK.call(session.lease(), &rows));
    let unreadable = || Failure::Unavailable("the reply to the lock of reservations is malformed".into());
    let [xid, rows] = <[String; 2]>::try_from(run(session, &lock).await?).map_err(|_| unreadable())?;
    let (mut undecided, mut marks) = (Vec::new(), 0);
    for row in rows.split_whitespace() {
        let Some((transaction, operation)) = row.split_once(':') else {
            marks += 1;
            continue;
        };
        let (Ok(transaction), Ok(operation)) = (transaction.parse(), hex::decode(operation)) else {
            return Err(unreadable());
        };
        undecided.push(Member::new(transaction, operation));
    }
    Ok(LockedRows {
        xid,
        undecided,
        marks,
    })
}
