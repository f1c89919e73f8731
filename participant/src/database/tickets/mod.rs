//! The resource manager of an agent, which finishes the [tickets](unanimo_core::ticket) that services in other
//! languages have prepared.
//!
//! An agent is a participant with [reservations](super::reservations) in a shared journal. Its `reserve`
//! inserts the rows of the claims, so they are committed with the record of the promise. A decision first
//! ends the prepared transactions, which no SQL transaction can do, and then the reservation, which deletes
//! those rows. After a crash between the two, the decision is delivered again, and the marks show what was
//! committed.
//!
//! A committed ticket is durable and has released its locks, so nobody waits for the end of its reservation.
//! That is left to [`sync`](ResourceManager::sync), where many reservations share one SQL transaction.
//! If that fails for one of them, the participant repeats its commit, and acknowledges the others.

mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use parking_lot::{Mutex, MutexGuard};
use unanimo_core::Vote;
use unanimo_core::ticket::{Claim, ClaimReading, Ticket, TicketName, TicketRow};

use super::BoxError;
use super::reservations::steps::End;
use super::reservations::{BatchEntry, BatchReservation};
use crate::shared_journal::SharedJournal;
use crate::{Bytes, Durable, Preparation, ResourceError, ResourceManager, Settlement, TransactionId};
pub use sweep::{DecisionNotices, Sweep};

/// The log line for a routine that cannot be installed yet.
pub const POSTPONED: &str = "installation of a routine postponed";

/// The statements of one database for tickets.
pub trait TicketStore: Clone + Send + Sync + 'static {
    /// The connection of a reservation's SQL transaction.
    type Connection: Send;

    /// Inserts the rows of claims, except where a ticket has a row. Returns their number.
    fn insert_claims(
        &self,
        sql: &mut Self::Connection,
        tickets: &[&Ticket],
    ) -> impl Future<Output = Result<u64, BoxError>> + Send;

    /// Deletes the rows of claims, and their marks. Returns the number of rows that had no mark.
    fn delete_claims(
        &self,
        sql: &mut Self::Connection,
        tickets: &[&Ticket],
    ) -> impl Future<Output = Result<u64, BoxError>> + Send;

    /// The names that are prepared under the participant's prefix, without it. Each has its age, or zero if the
    /// server does not know that.
    fn list(&self) -> impl Future<Output = Result<Vec<(String, Duration)>, ResourceError>> + Send;

    /// Whether a listed ticket is prepared in this database, and not in another one of the server.
    fn is_own(&self, ticket: &TicketName) -> impl Future<Output = Result<bool, ResourceError>> + Send;

    /// Those of the tickets that are prepared in this database, with the whole work of their calls.
    fn find_prepared(
        &self,
        sql: &mut Self::Connection,
        tickets: &[&Ticket],
    ) -> impl Future<Output = Result<BTreeSet<Ticket>, BoxError>> + Send;

    /// The claimed tickets of a transaction that have no mark, read at one instant.
    fn unmarked(
        &self,
        transaction: TransactionId,
    ) -> impl Future<Output = Result<Vec<Ticket>, ResourceError>> + Send;

    /// Commits the row of a void, if that [may be](unanimo_core::ticket::may_void) and the ticket has no row.
    /// Returns the row that it has afterwards.
    fn void(&self, ticket: &Ticket) -> impl Future<Output = Result<Option<TicketRow>, ResourceError>> + Send;

    /// Commits or rolls back a prepared ticket. True if this call has certainly done it, false if the ticket
    /// is gone for any reason.
    fn end(&self, ticket: &TicketName, end: End) -> impl Future<Output = Result<bool, ResourceError>> + Send;

    /// Deletes the claims of a transaction that an operator has settled.
    fn delete_settled(
        &self,
        transaction: TransactionId,
    ) -> impl Future<Output = Result<(), ResourceError>> + Send;

    /// Deletes the voids of closed transactions.
    fn delete_closed(&self) -> impl Future<Output = Result<(), ResourceError>> + Send;

    /// Shows services that an agent is alive, unless the journal's heartbeat does that.
    fn keep_alive(&self) -> impl Future<Output = Result<(), ResourceError>> + Send;

    /// Tries once to install the routines that the start had to leave, and those that have stopped working.
    fn maintain_routines(&self) -> impl Future<Output = Result<(), BoxError>> + Send;
}

/// Claims, as a service with reservations.
pub struct Claims<S>(pub S);

fn tickets_of(batch: &[BatchEntry<Claim>]) -> Vec<&Ticket> {
    let mut tickets: Vec<_> = batch.iter().flat_map(|entry| &entry.operation.tickets).collect();
    // All agents lock the rows in this order.
    tickets.sort();
    tickets
}

impl<S: TicketStore> BatchReservation<S::Connection> for Claims<S> {
    type Operation = Claim;

    async fn reserve(
        &self,
        sql: &mut S::Connection,
        batch: &[BatchEntry<Claim>],
    ) -> Result<Vec<Vote>, BoxError> {
        let tickets = tickets_of(batch);
        if tickets.is_empty() {
            return Ok(vec![Vote::Yes; batch.len()]);
        }
        let has_row = self.0.insert_claims(sql, &tickets).await? == tickets.len() as u64;
        if !has_row && batch.len() > 1 {
            return Err("a ticket is void, so each claim runs alone".into());
        }
        let prepared = self.0.find_prepared(sql, &tickets).await?;
        let read = |ticket: &Ticket| ClaimReading {
            has_row,
            is_prepared: prepared.contains(ticket),
        };
        Ok(batch
            .iter()
            .map(|entry| entry.operation.vote(entry.transaction, read))
            .collect())
    }

    async fn confirm(&self, sql: &mut S::Connection, batch: &[BatchEntry<Claim>]) -> Result<(), BoxError> {
        let tickets = tickets_of(batch);
        // A restore can undo a ticket's commit. Without its claim the sweep would then roll it back.
        if !tickets.is_empty() && self.0.delete_claims(sql, &tickets).await? > 0 {
            return Err("a claimed ticket is not committed".into());
        }
        Ok(())
    }

    async fn cancel(&self, sql: &mut S::Connection, batch: &[BatchEntry<Claim>]) -> Result<(), BoxError> {
        match &tickets_of(batch)[..] {
            [] => Ok(()),
            tickets => self.0.delete_claims(sql, tickets).await.map(drop),
        }
    }
}

/// The resource manager of an agent. `M` makes the reservations of [`Claims`].
pub struct Agent<M, S> {
    reservations: M,
    store: S,
    /// The transactions whose tickets are committed, and whose reservations have not ended.
    unconfirmed: Mutex<BTreeMap<TransactionId, Unconfirmed>>,
}

/// The call that is going to end a reservation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unconfirmed {
    UntilSync,
    /// The attempt in `sync` has failed.
    UntilRepeatedCommit,
}

impl<M: ResourceManager, S: TicketStore> Agent<M, S> {
    /// An agent whose `reservations` share a journal, in the database of `store`.
    pub fn new(reservations: M, store: S) -> Self {
        Self {
            reservations,
            store,
            unconfirmed: Mutex::default(),
        }
    }

    /// The statements, for the [`Sweep`].
    pub fn store(&self) -> S {
        self.store.clone()
    }

    fn unconfirmed(&self) -> MutexGuard<'_, BTreeMap<TransactionId, Unconfirmed>> {
        self.unconfirmed.lock()
    }

    /// Ends the claimed tickets of a transaction. Returns for each whether this call has certainly done it.
    async fn end_all(&self, transaction: TransactionId, end: End) -> Result<Vec<bool>, ResourceError> {
        let tickets = self.store.unmarked(transaction).await?;
        try_join_all(tickets.iter().map(|ticket| self.store.end(ticket.name(), end))).await
    }

    /// Commits the claimed tickets of a transaction. False if none was left.
    async fn commit_tickets(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let ended = self.end_all(transaction, End::Confirm).await?;
        if ended.contains(&false)
            && let Some(lost) = self.store.unmarked(transaction).await?.first()
        {
            let text = format!("the server has neither the prepared ticket {lost} nor its mark");
            return Err(ResourceError::promise_lost(text));
        }
        Ok(!ended.is_empty())
    }

    /// Ends the reservation of a transaction whose tickets are committed.
    async fn confirm(&self, transaction: TransactionId) -> Result<Durable, ResourceError> {
        let durable = self.reservations.commit(transaction, Bytes::new()).await?;
        self.unconfirmed().remove(&transaction);
        Ok(durable)
    }
}

impl<M: ResourceManager, S: TicketStore> ResourceManager for Agent<M, S> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.reservations.prepare(transaction, operation).await
    }

    async fn commit(&self, transaction: TransactionId, _: Bytes) -> Result<Durable, ResourceError> {
        // Without a claim, only the reservation shows whether the promise is lost.
        if !self.commit_tickets(transaction).await? {
            return self.confirm(transaction).await;
        }
        self.unconfirmed().insert(transaction, Unconfirmed::UntilSync);
        Ok(Durable::AfterSync)
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        let mut due = self.unconfirmed().clone();
        due.retain(|_, until| *until == Unconfirmed::UntilSync);
        let confirm = async |transaction| {
            // The repeated commit reports the error, under its own transaction.
            if self.confirm(transaction).await.is_err()
                && let Some(until) = self.unconfirmed().get_mut(&transaction)
            {
                *until = Unconfirmed::UntilRepeatedCommit;
            }
        };
        join_all(due.into_keys().map(confirm)).await;
        Ok(())
    }

    fn is_unsynced(&self, transaction: TransactionId) -> bool {
        self.unconfirmed().contains_key(&transaction)
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        // Any other redo is that of work without a promise, whose tickets another agent may have claimed.
        if redo.as_ref().is_some_and(Bytes::is_empty) {
            self.end_all(transaction, End::Cancel).await?;
        }
        self.reservations.abort(transaction, redo).await
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.reservations.restore(transaction, redo).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.reservations.prepared().await
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.reservations.forget(transactions).await
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        self.store.delete_settled(transaction).await?;
        self.reservations.settle(transaction, settlement).await?;
        self.unconfirmed().remove(&transaction);
        Ok(())
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        self.reservations.shared_journal()
    }

    /// The service has taken the locks before the claim.
    fn waits_for_locks(&self) -> bool {
        false
    }
}
