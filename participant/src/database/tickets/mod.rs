//! The resource manager of an agent, which finishes the [tickets](unanimo_core::ticket) that services in other
//! languages have prepared.
//!
//! An agent is a participant with [reservations](super::reservations) in a shared journal. Its `reserve` inserts
//! the rows of the claims, so they are committed with the record of the promise. A decision first ends the
//! prepared transactions, which no SQL transaction can do, and then the reservation, which deletes those rows.
//! After a crash between the two, the decision is delivered again, and the marks show what was committed.

mod sweep;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use unanimo_core::Vote;
use unanimo_core::ticket::{Claim, ClaimReading, Ticket, TicketRow};

use super::BoxError;
use super::reservations::steps::End;
use super::reservations::{BatchEntry, BatchReservation};
use crate::shared_journal::SharedJournal;
use crate::{Bytes, Durable, Preparation, ResourceError, ResourceManager, Settlement, TransactionId};
pub use sweep::{DecisionNotices, Sweep};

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

    /// Deletes the rows of claims, and their marks.
    fn delete_claims(
        &self,
        sql: &mut Self::Connection,
        tickets: &[&Ticket],
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// The participant's prepared tickets, each with its age, or zero if the server does not know that. One without an age has only a part of its call's work, and is never claimed.
    fn list(&self) -> impl Future<Output = Result<Vec<(Ticket, Option<Duration>)>, ResourceError>> + Send;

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
    fn end(&self, ticket: &Ticket, end: End) -> impl Future<Output = Result<bool, ResourceError>> + Send;

    /// Deletes the claims of a transaction that an operator has settled.
    fn delete_settled(
        &self,
        transaction: TransactionId,
    ) -> impl Future<Output = Result<(), ResourceError>> + Send;

    /// Deletes the voids of closed transactions.
    fn delete_closed(&self) -> impl Future<Output = Result<(), ResourceError>> + Send;

    /// Shows services that an agent is alive, unless the journal's heartbeat does that.
    fn keep_alive(&self) -> impl Future<Output = Result<(), ResourceError>> + Send;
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
        let prepared: BTreeSet<_> = self
            .0
            .list()
            .await?
            .into_iter()
            .filter_map(|(ticket, age)| age.map(|_| ticket))
            .collect();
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
        match &tickets_of(batch)[..] {
            [] => Ok(()),
            tickets => self.0.delete_claims(sql, tickets).await,
        }
    }

    async fn cancel(&self, sql: &mut S::Connection, batch: &[BatchEntry<Claim>]) -> Result<(), BoxError> {
        self.confirm(sql, batch).await
    }
}

/// The resource manager of an agent. `M` makes the reservations of [`Claims`].
pub struct Agent<M, S> {
    reservations: M,
    store: S,
}

impl<M, S: TicketStore> Agent<M, S> {
    /// An agent whose `reservations` share a journal, in the database of `store`.
    pub fn new(reservations: M, store: S) -> Self {
        Self { reservations, store }
    }

    /// The statements, for the [`Sweep`].
    pub fn store(&self) -> S {
        self.store.clone()
    }

    /// Ends the claimed tickets of a transaction. True if it has certainly ended them all itself.
    async fn end_all(&self, transaction: TransactionId, end: End) -> Result<bool, ResourceError> {
        let tickets = self.store.unmarked(transaction).await?;
        let ended = try_join_all(tickets.iter().map(|ticket| self.store.end(ticket, end))).await?;
        Ok(ended.into_iter().all(|has_ended| has_ended))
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

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        if !self.end_all(transaction, End::Confirm).await?
            && let Some(lost) = self.store.unmarked(transaction).await?.first()
        {
            let text = format!("the server has neither the prepared ticket {lost} nor its mark");
            return Err(ResourceError::promise_lost(text));
        }
        self.reservations.commit(transaction, redo).await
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
        self.reservations.settle(transaction, settlement).await
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        self.reservations.shared_journal()
    }

    /// The service has taken the locks before the claim.
    fn waits_for_locks(&self) -> bool {
        false
    }
}
