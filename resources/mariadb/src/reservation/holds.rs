//! Holds: reservations for customers before there is a transaction, such as the goods in a cart.
//!
//! Each hold is a row with its operation, so any process can release it. A transaction that takes over a hold stores its id in the row.
//! [`Hold`] determines when a hold may end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use unanimo_core::{Hold, HoldId, Vote};
use unanimo_participant::database::{HoldExpiry, HoldSearch};
use unanimo_participant::{Bytes, ResourceError, TransactionId, refusal_reason};

use super::cancelled_call::kill_if_cancelled;
use super::decision::{End, unreadable};
use super::{Reservation, Reservations};
use crate::branch::database::Database;
use crate::checks::{create_table, warn_of_connection_limits, with_check_timeout};
use crate::connections::deadline::{TIMEOUT, unavailable, with_timeout};
use crate::connections::failure::{BoxError, ENDED, Failure};
use crate::connections::session::{BEGIN, RELEASE_GUARD, ROLLBACK, Session};
use crate::connections::sql::Sql;
use crate::hold_table;
use crate::names::Names;

/// The columns that [`hold_table::lock`] reads.
type Row = (Vec<u8>, Option<String>, bool);

/// Makes the next SQL transaction take no gap locks, which would block other reservations.
const READ_COMMITTED: &str = "set transaction isolation level read committed";

/// Holds of a service's customers, which reserve resources before an order. Clones share their connections.
///
/// ```no_run
/// use std::time::Duration;
/// use unanimo_mariadb::{BoxError, Holds, HoldId, Reservation, Vote};
///
/// /// Puts a lamp into a cart. Its customer has a quarter of an hour to order it.
/// async fn take_lamp<R: Reservation>(holds: &Holds<R>, cart: u64) -> Result<bool, BoxError> {
///     let hold = HoldId::new(&format!("cart-{cart}.lamp"))?;
///     let vote = holds.hold(&hold, r#"{"item": "lamp"}"#, Duration::from_secs(15 * 60)).await?;
///     Ok(vote == Vote::Yes)
/// }
/// ```
///
/// The transaction of the order names the hold: `Operation::of_holds([&hold])`. The readme of `unanimo-postgres` explains holds.
pub struct Holds<R> {
    reservations: Reservations<R>,
}

impl<R> Clone for Holds<R> {
    fn clone(&self) -> Self {
        Self {
            reservations: self.reservations.clone(),
        }
    }
}

impl<R: Reservation> Holds<R> {
    /// Reserves the resources of an operation for at least `time`, up to a year. After that time, unless a transaction has promised the
    /// hold, it is released by a periodic sweep or by a request that needs the resources. A No creates no hold.
    ///
    /// The operation has the same format as in a transaction. Idempotent: a retry only renews the hold.
    ///
    /// # Errors
    ///
    /// After an error it is unknown whether the hold exists. The caller may retry.
    pub async fn hold(
        &self,
        hold: &HoldId,
        operation: impl Into<Bytes>,
        time: Duration,
    ) -> Result<Vote, ResourceError> {
        let bytes = operation.into();
        let operation = match R::read(&bytes) {
            Ok(operation) => operation,
            Err(error) => return Ok(Vote::no(refusal_reason(&*error))),
        };
        let vote = self.reserve(hold, &bytes, &operation, time).await?;
        let Vote::No { reason } = &vote else {
            return Ok(vote);
        };
        let Some(search) = self.reservations.make_room(reason).await else {
            return Ok(vote);
        };
        Ok(match self.reserve(hold, &bytes, &operation, time).await? {
            Vote::No { reason } => Vote::no(search.refusal(reason)),
            held => held,
        })
    }

    /// Releases a hold. Returns false if a transaction has promised it, because then only the decision ends it.
    ///
    /// # Errors
    ///
    /// After an error the hold may remain until it expires.
    pub async fn release(&self, hold: &HoldId) -> Result<bool, ResourceError> {
        let _permit = self
            .reservations
            .database
            .hold_expiry()
            .admit_customer(TIMEOUT)
            .await?;
        let released = self.reservations.release_hold(hold, Hold::may_be_released);
        Ok(released.await??)
    }

    async fn reserve(
        &self,
        hold: &HoldId,
        bytes: &[u8],
        operation: &R::Operation,
        time: Duration,
    ) -> Result<Vote, ResourceError> {
        let Reservations {
            database, service, ..
        } = &self.reservations;
        let names = database.names();
        let _permit = database.hold_expiry().admit_customer(TIMEOUT).await?;
        let (session, _) = database.begin_hold::<mysql_async::Row>(BEGIN).await?;
        let voted = kill_if_cancelled(database, &session, async {
            // Locks the hold's row before the service's rows, in the same order as `release_hold`, so that the two cannot deadlock.
            let is_same: Vec<bool> = session
                .rows(&hold_table::renew_or_lock(names, hold, bytes, time))
                .await?;
            let (vote, commit) = match is_same.first() {
                Some(true) => (Vote::Yes, "commit".to_owned()),
                Some(false) => return Ok(Vote::no(format!("the hold {hold} is for another operation"))),
                None => {
                    let reserve = |mut sql| async move { service.reserve(&mut sql, operation).await };
                    let vote = session.lend(hold.placeholder_transaction(), reserve).await?;
                    let insert = hold_table::insert(names, hold, bytes, time);
                    (vote, format!("{RELEASE_GUARD}; {insert}; commit"))
                }
            };
            if vote == Vote::Yes {
                session.run_to_commit(&commit).await?;
            }
            Ok::<_, Failure>(vote)
        });
        let vote = match voted.await? {
            Ok(Vote::Yes) => {
                session.end();
                return Ok(Vote::Yes);
            }
            Ok(refused) => refused,
            Err(Failure::Unavailable(error)) if session.may_be_running() => {
                // Kills the session, because no abort follows a hold. The first error names the cause.
                let _ = database.roll_back(session, ROLLBACK).await;
                return Err(ResourceError::unavailable(error));
            }
            Err(failure) => Vote::no(failure.into_reason()?),
        };
        database.roll_back(session, ROLLBACK).await?;
        Ok(vote)
    }
}

impl<R: Reservation> Reservations<R> {
    /// Enables holds: reservations for customers before there is a transaction. Creates the table `unanimo_holds` if it is missing, and
    /// starts the sweep that releases expired holds.
    ///
    /// # Errors
    ///
    /// The table cannot be created or used. If privileges are missing, the error contains the SQL that an administrator has to run.
    pub async fn holds(&self) -> Result<Holds<R>, ResourceError> {
        let expiry = self.database.hold_expiry();
        let start = async {
            let mut connection = self.database.target().connect().await.map_err(unavailable)?;
            let created = create_table(&mut connection, hold_table::TABLE, hold_table::CREATE);
            with_check_timeout(created).await.map_err(unavailable)?;
            let checked = warn_of_connection_limits(&mut connection, self.database.connections_with_holds());
            with_check_timeout(checked).await.map_err(unavailable)?;
            // Ignores a failed disconnect, because the table exists and this connection is not used again.
            let _ = with_timeout(connection.disconnect()).await;
            let Self {
                database,
                service,
                decisions,
            } = self.clone();
            let database = Arc::downgrade(&database);
            let search = move |database| {
                let reservations = Self {
                    database,
                    service: Arc::clone(&service),
                    decisions: Arc::clone(&decisions),
                };
                async move { reservations.end_expired().await }
            };
            tokio::spawn(HoldExpiry::keep_searching(
                database,
                Database::hold_expiry,
                search,
            ));
            Ok(())
        };
        expiry.enable(start).await?;
        Ok(Holds {
            reservations: self.clone(),
        })
    }

    /// Assigns a customer's holds to the transaction, so that they cannot expire before the decision.
    pub(super) async fn promise_holds(
        &self,
        sql: &mut Sql,
        holds: &BTreeSet<HoldId>,
    ) -> Result<Vote, BoxError> {
        let (names, transaction) = (self.database.names(), sql.transaction());
        for hold in holds {
            let found: Option<Row> = sql.query_first(hold_table::lock(names, hold)).await?;
            let found = found.map(read).transpose()?;
            let vote = hold.vote(found.map(|(_, state)| state), transaction);
            if vote != Vote::Yes {
                return Ok(vote);
            }
            sql.query_drop(hold_table::promise(names, hold, transaction))
                .await?;
        }
        Ok(Vote::Yes)
    }

    /// Applies the decision to the holds that the transaction has promised.
    pub(super) async fn end_holds(
        &self,
        session: &Session,
        transaction: TransactionId,
        holds: &BTreeSet<HoldId>,
        end: End,
    ) -> Result<(), Failure> {
        let names = self.database.names();
        if let End::Cancel = end {
            return session
                .run(&hold_table::clear_promise(names, holds, transaction))
                .await;
        }
        for hold in holds {
            let found = lock(session, names, hold).await?;
            let Some((operation, _)) = found.filter(|(_, state)| state.promised_by == Some(transaction))
            else {
                return Err(Failure::Lost(format!(
                    "{} lacks the hold {hold}",
                    hold_table::TABLE
                )));
            };
            let operation = R::read(&operation).map_err(unreadable)?;
            session.run(&hold_table::delete(names, hold)).await?;
            let confirm = |mut sql| async move { self.service.confirm(&mut sql, &operation).await };
            session.lend(transaction, confirm).await?;
        }
        Ok(())
    }

    /// Releases expired holds if they may have caused a refusal with this reason. None if the reserve is not to be retried.
    pub(super) async fn make_room(&self, reason: &str) -> Option<HoldSearch> {
        // Retrying a reserve that has ended its SQL transaction would repeat its committed changes.
        if reason.starts_with(ENDED) {
            return None;
        }
        self.database
            .hold_expiry()
            .make_room(reason, self.end_expired())
            .await
    }

    /// Releases all expired holds.
    async fn end_expired(&self) -> Result<HoldSearch, ResourceError> {
        let database = &self.database;
        let find = |limit| async move {
            let list = format!(
                "{READ_COMMITTED}; {}; commit",
                hold_table::overdue(database.names(), limit)
            );
            let (session, overdue) = database.begin_hold::<String>(&list).await?;
            session.end();
            Ok::<Vec<HoldId>, ResourceError>(
                overdue.into_iter().filter_map(|hold| hold.parse().ok()).collect(),
            )
        };
        let release = |hold: HoldId| {
            let reservations = self.clone();
            async move { Ok::<bool, ResourceError>(reservations.release_hold(&hold, Hold::has_expired).await??) }
        };
        database.hold_expiry().search(find, release).await
    }

    /// Releases a hold in a separate SQL transaction. Returns false, and keeps the hold, if `may_end` forbids the release.
    async fn release_hold(
        &self,
        hold: &HoldId,
        may_end: fn(Hold) -> bool,
    ) -> Result<Result<bool, Failure>, ResourceError> {
        let database = &self.database;
        let begin = format!("{READ_COMMITTED}; {BEGIN}");
        let (session, _) = database.begin_hold::<Row>(&begin).await?;
        let ended = kill_if_cancelled(database, &session, async {
            let Some((operation, state)) = lock(&session, database.names(), hold).await? else {
                // An earlier release may be visible, but not durable yet.
                let touch = hold_table::touch(database.names());
                session.run(&format!("{touch}; commit")).await?;
                return Ok(true);
            };
            if !may_end(state) {
                session.run("commit").await?;
                return Ok(false);
            }
            let operation = R::read(&operation).map_err(unreadable)?;
            // Deletes the row before the service's method runs, so that the hold is not released twice if the method itself commits.
            session.run(&hold_table::delete(database.names(), hold)).await?;
            let cancel = |mut sql| async move { self.service.cancel(&mut sql, &operation).await };
            session.lend(hold.placeholder_transaction(), cancel).await?;
            session.run(&format!("{RELEASE_GUARD}; commit")).await?;
            Ok::<_, Failure>(true)
        });
        match ended.await? {
            Ok(has_ended) => {
                session.end();
                Ok(Ok(has_ended))
            }
            Err(failure) => {
                database.roll_back(session, ROLLBACK).await?;
                Ok(Err(failure))
            }
        }
    }
}

/// Locks the row of a hold, and reads its operation and state.
async fn lock(session: &Session, names: &Names, hold: &HoldId) -> Result<Option<(Vec<u8>, Hold)>, Failure> {
    let found: Vec<Row> = session.rows(&hold_table::lock(names, hold)).await?;
    let found = found.into_iter().next().map(read).transpose();
    found.map_err(Failure::of_operation)
}

fn read((operation, transaction, is_overdue): Row) -> Result<(Vec<u8>, Hold), BoxError> {
    let promised_by: Option<TransactionId> = transaction.map(|id| id.parse()).transpose()?;
    let hold = Hold {
        promised_by,
        is_overdue,
    };
    Ok((operation, hold))
}
