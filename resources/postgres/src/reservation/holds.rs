//! Holds: reservations for customers before there is a transaction, such as the goods in a cart.
//!
//! Each hold is a row with its operation, so any process can release it. A transaction that takes over a hold stores its id in the row.
//! [`Hold`] determines when a hold may end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use unanimo_core::{BUSY, Hold, HoldId, IdError, Vote};
use unanimo_participant::database::{HoldExpiry, HoldSearch};
use unanimo_participant::{Bytes, ResourceError, TransactionId, refusal_reason};

use super::decision::{End, commit, commit_after_service, run, run_with_echo, unreadable};
use super::{Reservation, Reservations};
use crate::branch::commit_guard;
use crate::branch::session::{ENDED, Session};
use crate::connections::connection::column;
use crate::connections::driver::{BoxError, Driver};
use crate::connections::failure::Failure;
use crate::connections::sql::TokioPostgres;
use crate::database::Database;
use crate::hold_table;
use crate::marks;
use crate::server::TIMEOUT;

/// Holds of a service's customers, which reserve resources before an order. Clones share their connections.
///
/// The readme has an example.
pub struct Holds<R, D: Driver = TokioPostgres> {
    reservations: Reservations<R, D>,
}

impl<R, D: Driver> Clone for Holds<R, D> {
    fn clone(&self) -> Self {
        Self {
            reservations: self.reservations.clone(),
        }
    }
}

impl<R: Reservation<D::Connection>, D: Driver> Holds<R, D> {
    /// Reserves the resources of an operation for at least `time`, up to a year. After that a request that needs the
    /// resources, or a periodic sweep, releases the hold, unless a transaction has promised it. A No creates no hold.
    ///
    /// The operation has the same format as in a transaction. A repeated call reserves nothing more, but renews the hold. Renewal never
    /// shortens it.
    ///
    /// # Errors
    ///
    /// It is unknown whether the hold exists. The caller may retry.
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
        if let Vote::No { reason } = &vote
            && let Some(search) = self.reservations.make_room(reason).await
        {
            return Ok(match self.reserve(hold, &bytes, &operation, time).await? {
                Vote::No { reason } => Vote::no(search.refusal(reason)),
                held => held,
            });
        }
        Ok(vote)
    }

    /// Releases a hold. Returns false if a transaction has promised it, because then only the decision ends it.
    ///
    /// # Errors
    ///
    /// The hold may still exist, until it expires.
    pub async fn release(&self, hold: &HoldId) -> Result<bool, ResourceError> {
        let _permit = self
            .reservations
            .database
            .hold_expiry()
            .admit_customer(TIMEOUT)
            .await?;
        self.reservations.release_hold(hold, ReleaseCause::Request).await
    }

    async fn reserve(
        &self,
        hold: &HoldId,
        bytes: &[u8],
        operation: &R::Operation,
        time: Duration,
    ) -> Result<Vote, ResourceError> {
        let Reservations { database, service } = &self.reservations;
        let names = &database.server().names;
        let _permit = database.hold_expiry().admit_customer(TIMEOUT).await?;
        let mut session = database
            .sessions()
            .begin_hold(hold.placeholder_transaction())
            .await?;
        let voted = with_timeout(async {
            // Locks the hold's row before the service's rows, in the same order as `release_hold`, so that the two cannot deadlock.
            let added = run(&mut session, &hold_table::insert(names, hold, bytes, time)).await?;
            let vote = if added == ["t"] {
                let reserved = service.reserve(session.connection(), operation).await;
                reserved.map_err(|error| session.failure(error))?
            } else {
                let renewed = run(&mut session, &hold_table::renew(names, hold, bytes, time)).await?;
                match renewed.first().map(String::as_str) {
                    Some("t") => Vote::Yes,
                    Some(_) => Vote::no(format!("the hold {hold} is for another operation")),
                    None => Vote::no(format!("{BUSY} the hold {hold} has just ended")),
                }
            };
            if vote == Vote::Yes {
                commit_after_service(database.server(), &mut session, &hold_table::before_commit()).await?;
            }
            Ok(vote)
        });
        let vote = match voted.await? {
            Ok(Vote::Yes) => {
                session.end();
                return Ok(Vote::Yes);
            }
            Ok(refused) => refused,
            Err(failure) => Vote::no(failure.into_reason()?),
        };
        session.rollback_or_kill(database.server()).await?;
        Ok(vote)
    }
}

impl<R: Reservation<D::Connection>, D: Driver> Reservations<R, D> {
    /// Enables holds: reservations for customers before there is a transaction. Creates the table `unanimo_holds` if it is missing, and
    /// starts to release expired holds.
    ///
    /// # Errors
    ///
    /// The table cannot be created or used. If privileges are missing, the error contains the SQL that an administrator has to run.
    pub async fn holds(&self) -> Result<Holds<R, D>, ResourceError> {
        let expiry = self.database.hold_expiry();
        let start = async {
            self.database
                .start_holding(hold_table::TABLE, hold_table::CREATE)
                .await?;
            let (database, service) = (Arc::downgrade(&self.database), Arc::clone(&self.service));
            let search = move |database| {
                let reservations = Self {
                    database,
                    service: Arc::clone(&service),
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

    /// Takes over a customer's holds for a transaction, by storing its id in their rows.
    pub(super) async fn promise_holds(
        &self,
        connection: &mut D::Connection,
        transaction: TransactionId,
        holds: &BTreeSet<HoldId>,
    ) -> Result<Vote, BoxError> {
        let names = &self.database.server().names;
        for hold in holds {
            let found = read(&D::run(connection, &hold_table::lock(names, hold)).await?)?;
            let vote = hold.vote(found.map(|(_, state)| state), transaction);
            if vote != Vote::Yes {
                return Ok(vote);
            }
            D::run(connection, &hold_table::promise(names, hold, transaction)).await?;
        }
        Ok(Vote::Yes)
    }

    /// Applies the decision to the holds that the transaction has promised.
    pub(super) async fn end_holds(
        &self,
        session: &mut Session<D>,
        transaction: TransactionId,
        holds: &BTreeSet<HoldId>,
        end: End,
    ) -> Result<(), Failure> {
        let names = &self.database.server().names;
        match end {
            End::Cancel => run(session, &hold_table::clear_promise(names, holds, transaction))
                .await
                .map(drop),
            End::Confirm => {
                for (index, hold) in holds.iter().enumerate() {
                    if index > 0 {
                        // The holds may belong to different tenants.
                        let reset = session.reset.between_methods();
                        run_with_echo(session, &reset)
                            .await
                            .map_err(|failure| match failure {
                                // A retry might repeat what the previous `confirm` has committed.
                                Failure::Refused(reason) if reason == ENDED => Failure::Lost(reason),
                                failure => failure,
                            })?;
                    }
                    let found = run(session, &hold_table::lock(names, hold)).await?;
                    let found = read(&found).map_err(Failure::of::<D>)?;
                    let Some((operation, _)) =
                        found.filter(|(_, state)| state.promised_by == Some(transaction))
                    else {
                        // Rules out lagging replies before reporting a loss: the reply above may belong to the previous hold's `confirm`.
                        run_with_echo(session, "select").await?;
                        return Err(Failure::Lost(format!(
                            "{} lacks the hold {hold}",
                            hold_table::TABLE
                        )));
                    };
                    let operation = R::read(&operation).map_err(unreadable)?;
                    run(session, &hold_table::delete(names, hold)).await?;
                    let confirmed = self.service.confirm(session.connection(), &operation).await;
                    confirmed.map_err(|error| session.failure(error))?;
                }
                Ok(())
            }
        }
    }

    /// Releases expired holds if they may have caused a refusal with this reason.
    pub(super) async fn make_room(&self, reason: &str) -> Option<HoldSearch> {
        // A retry would repeat the changes that the service's `reserve` has committed.
        if reason == ENDED {
            return None;
        }
        self.database
            .hold_expiry()
            .make_room(reason, self.end_expired())
            .await
    }

    /// Releases all expired holds.
    async fn end_expired(&self) -> Result<HoldSearch, ResourceError> {
        let server = self.database.server();
        let find = |limit| async move {
            let overdue = server.rows(&hold_table::overdue(&server.names, limit)).await?;
            Ok::<Vec<HoldId>, ResourceError>(
                overdue
                    .iter()
                    .filter_map(|row| column(Some(row), 0).parse().ok())
                    .collect(),
            )
        };
        let release = |hold: HoldId| {
            let reservations = self.clone();
            async move { reservations.release_hold(&hold, ReleaseCause::Expiry).await }
        };
        self.database.hold_expiry().search(find, release).await
    }

    /// Releases a hold in a separate SQL transaction. Returns false, and keeps the hold, if `may_end` forbids the release.
    async fn release_hold(&self, hold: &HoldId, cause: ReleaseCause) -> Result<bool, ResourceError> {
        let (database, names) = (&self.database, &self.database.server().names);
        let mut session = database
            .sessions()
            .begin_hold(hold.placeholder_transaction())
            .await?;
        let end = format!("{}; commit", commit_guard::RELEASE);
        let ended = with_timeout(async {
            let found = run(&mut session, &hold_table::lock(names, hold)).await?;
            let Some((operation, state)) = read(&found).map_err(Failure::of::<D>)? else {
                match cause {
                    // Runs a durability barrier, because the synchronous standbys may lack an earlier release. It needs a new transaction,
                    // in which the isolation level can still change.
                    ReleaseCause::Request => {
                        let barrier = format!("{end}; begin read write; {}", marks::barrier());
                        commit(database.server(), &mut session, &barrier).await?;
                    }
                    // Needs no barrier: a hold that reappears after a failover expires again.
                    ReleaseCause::Expiry => _ = run(&mut session, &end).await?,
                }
                return Ok(true);
            };
            if !cause.may_end(state) {
                run(&mut session, &end).await?;
                return Ok(false);
            }
            let operation = R::read(&operation).map_err(unreadable)?;
            run(&mut session, &hold_table::delete(names, hold)).await?;
            let cancelled = self.service.cancel(session.connection(), &operation).await;
            cancelled.map_err(|error| session.failure(error))?;
            commit_after_service(database.server(), &mut session, &hold_table::before_commit()).await?;
            Ok(true)
        });
        match ended.await? {
            Ok(is_released) => {
                session.end();
                Ok(is_released)
            }
            Err(failure) => {
                // If the rollback fails, the connection is closed, and the server rolls back.
                let _ = session.rollback_or_kill(self.database.server()).await;
                Err(failure.into())
            }
        }
    }
}

/// Why a hold is released.
#[derive(Clone, Copy)]
enum ReleaseCause {
    Request,
    Expiry,
}

impl ReleaseCause {
    fn may_end(self, hold: Hold) -> bool {
        match self {
            Self::Request => hold.may_be_released(),
            Self::Expiry => hold.has_expired(),
        }
    }
}

fn read_transaction(column: &str) -> Result<Option<TransactionId>, IdError> {
    match column {
        "" => Ok(None),
        transaction => transaction.parse().map(Some),
    }
}

/// Reads the row of [`hold_table::lock`]. None if there is no hold.
fn read(row: &[String]) -> Result<Option<(Vec<u8>, Hold)>, BoxError> {
    let [operation, transaction, is_overdue] = row else {
        return Ok(None);
    };
    let hold = Hold {
        promised_by: read_transaction(transaction)?,
        is_overdue: is_overdue == "t",
    };
    Ok(Some((hex::decode(operation).unwrap_or_default(), hold)))
}

/// The result of a service's method for a hold, or an error after a timeout.
async fn with_timeout<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<Result<T, Failure>, ResourceError> {
    let worked = timeout(TIMEOUT, work).await;
    worked.map_err(|_| {
        ResourceError::unavailable(format!(
            "taking or releasing a hold timed out after {TIMEOUT:?}; outcome unknown, retry"
        ))
    })
}
