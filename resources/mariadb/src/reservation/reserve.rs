//! The SQL transaction in which a batch reserves, from its start to its votes. With a shared journal it stays
//! open for [the promises](super::journal).

use tokio::time::{Instant, timeout};
use unanimo_core::{Reason, Vote};
use unanimo_participant::database::reservations::{Member, Request, Service, Setback, method_timeout, steps};
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::loan::mariadb::RELEASE_GUARD;

use super::store::READ_COMMITTED;
use super::{Reservations, refuse_if_ended};
use crate::branch::branches::{Branch, Call};
use crate::branch::table;
use crate::connections::failure::{Failure, with_timeout};
use crate::connections::session::{BEGIN, Session};

/// The result of a batch whose SQL transaction has ended, or is stored with its first branch.
pub(super) type Attempt<T> = Result<Result<Vec<T>, Setback>, ResourceError>;

impl<R: 'static> Reservations<R> {
    pub(super) async fn reserve(&self, batch: &[Member], request: &Request) -> Attempt<Vote> {
        let (database, service) = (&self.database, &self.shared.service);
        let transactions: Vec<TransactionId> = batch.iter().map(|one| one.transaction).collect();
        // Escrow needs no gap locks, and with snapshot isolation its batches would fail each other.
        let begin = match service {
            Service::Single(_) | Service::Batched(_) => BEGIN.to_owned(),
            Service::Escrow(_) => format!("{READ_COMMITTED}; {BEGIN}"),
        };
        let deadline = database.deadline();
        let begun = match database.names().shares_journal {
            false => database.begin(transactions[0], &begin, deadline).await?.map(Ok),
            true => {
                self.journal()
                    .begin_locked(&transactions, &begin, deadline)
                    .await?
            }
        };
        let (mut session, call) = match begun {
            Some(Ok(begun)) => begun,
            Some(Err(setback)) => return Ok(Err(setback)),
            None => {
                let reason = Reason::busy("all database connections are in use");
                return Ok(Err(Setback::RolledBack(reason)));
            }
        };
        if let Service::Escrow(_) = service {
            session.skip_reset();
        }
        let mut own = self.steps(&session);
        let within = method_timeout(batch.len(), deadline.saturating_duration_since(Instant::now()));
        let voted = timeout(within, steps::reserve(&mut own, batch, request)).await;
        let outcome = match voted.map_err(|_| database.operation_timed_out())? {
            Ok(votes) if service.may_commit(&votes) => {
                let voters = batch.iter().zip(&votes);
                let accepted: Vec<&Member> = voters
                    .filter(|(_, vote)| vote.is_yes())
                    .map(|(one, _)| one)
                    .collect();
                call.finish(None);
                let stored = self.store(session, &accepted, transactions).await?;
                return Ok(stored.map(|_| votes));
            }
            // Releases the guard savepoint, which fails if the service has committed its changes itself.
            Ok(votes) => with_timeout(session.run(RELEASE_GUARD)).await?.map(|()| votes),
            Err(failure) => Err(failure),
        };
        let outcome = match outcome {
            Ok(votes) => Ok(votes),
            Err(failure) => Err(self.setback(failure, &transactions)?),
        };
        let is_promised = self.roll_back_unpromised(session, &transactions).await?;
        call.finish(None);
        Ok(if is_promised {
            Err(Setback::Elsewhere)
        } else {
            outcome
        })
    }

    /// Commits the reservations. With a shared journal the SQL transaction stays open instead, because the
    /// record of a promise and its reservation are one row.
    async fn store(&self, session: Session, batch: &[&Member], locked: Vec<TransactionId>) -> Attempt<()> {
        let database = &self.database;
        let mut calls = database.calls(batch.iter().map(|one| one.transaction), &session);
        if database.names().shares_journal {
            calls.remove(0).finish(Some(Branch::Held(session, locked)));
            finish_all(calls);
            return Ok(Ok(Vec::new()));
        }
        let insert = table::insert_reservations(database.names(), batch);
        if let Err(failure) = with_timeout(session.commit(&insert)).await? {
            let setback = self.setback(failure, &locked)?;
            self.roll_back_unpromised(session, &locked).await?;
            finish_all(calls);
            return Ok(Err(setback));
        }
        calls
            .into_iter()
            .for_each(|call| call.finish(Some(Branch::Promised(None))));
        session.end();
        Ok(Ok(Vec::new()))
    }

    /// Classifies the failure of a batch. An error means that the server may still have locks or changes.
    pub(super) fn setback(
        &self,
        failure: Failure,
        batch: &[TransactionId],
    ) -> Result<Setback, ResourceError> {
        let has_ended = matches!(failure, Failure::Ended);
        let reason = refuse_if_ended(self.database.names(), batch, failure).into_reason()?;
        Ok(match has_ended {
            true => Setback::Ended(reason),
            false => Setback::RolledBack(reason),
        })
    }

    /// Rolls back a batch. Returns whether another process may have promised its only member, whose
    /// reservation may then be the reason for the vote. A larger batch has checked that at its start.
    async fn roll_back_unpromised(
        &self,
        session: Session,
        batch: &[TransactionId],
    ) -> Result<bool, ResourceError> {
        if let ([only], true) = (batch, self.database.names().shares_journal) {
            return self.journal().roll_back_and_find_promise(session, *only).await;
        }
        let rollback = self.database.rollback_statements(batch);
        self.database.roll_back(session, &rollback).await.map(|()| false)
    }
}

/// Ends calls whose branches have neither locks nor changes.
pub(super) fn finish_all(calls: Vec<Call>) {
    calls.into_iter().for_each(|call| call.finish(None));
}
