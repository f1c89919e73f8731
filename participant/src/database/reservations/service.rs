//! What a service with reservations provides, and the one form in which the library calls it.

use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use unanimo_core::{Output, RequestHash, Vote};

use super::escrow::EscrowTable;
use super::steps::End;
use crate::database::BoxError;
use crate::{Bytes, TransactionId, parse_operation};

/// An operation in a batch.
#[derive(Clone, Debug)]
pub struct BatchEntry<O> {
    /// The operation's transaction. While a hold is created or released, an id that identifies the hold.
    pub transaction: TransactionId,
    /// What the initiator has sent.
    pub operation: O,
}

/// A service that reserves, confirms and cancels a slice of operations at a time. `C` is the connection of its
/// driver, such as `Sql`.
///
/// A batch has the operations that arrived while the previous batch ran, from one to 256, so nothing waits
/// for a timer. They share one SQL transaction and its forced write. Otherwise the rules of `Reservation`
/// apply. Take the id of each transaction from its [`BatchEntry`], not from the connection.
///
/// If a method fails or panics, its SQL transaction is rolled back, and each operation runs again in a batch
/// of its own, so only the faulty one fails. Lock rows in the order of their keys, because batches that
/// deadlock are repeated in the same way, after a lock timeout.
pub trait BatchReservation<C>: Send + Sync + 'static {
    /// An operation of a transaction, as initiators send it. It is stored, and another version of the service
    /// may confirm or cancel it.
    type Operation: DeserializeOwned + Send + Sync;

    /// Parses an operation. The default is [`parse_operation`], for JSON.
    ///
    /// # Errors
    ///
    /// An error is a No for this operation, which joins no batch.
    fn read(operation: &[u8]) -> Result<Self::Operation, BoxError> {
        Ok(parse_operation(operation)?)
    }

    /// Reserves the resources of the operations, and returns a vote for each, in the same order.
    ///
    /// A refused operation leaves no changes: unless all votes are Yes, the library rolls back, and calls
    /// the method again with the operations that had a Yes. If it has refused several, each of them also runs
    /// again, alone, because one's changes may have been the reason for another's No.
    ///
    /// # Errors
    ///
    /// In a batch of one operation an error is its No. Refuse with a vote where you can, because an error
    /// makes all operations run alone.
    fn reserve(
        &self,
        sql: &mut C,
        batch: &[BatchEntry<Self::Operation>],
    ) -> impl Future<Output = Result<Vec<Vote>, BoxError>> + Send;

    /// Applies the visible effects of the operations, whose transactions are committed.
    ///
    /// # Errors
    ///
    /// The method is retried until it succeeds. It must not end its SQL transaction, or all transactions of
    /// the batch are set aside.
    fn confirm(
        &self,
        sql: &mut C,
        batch: &[BatchEntry<Self::Operation>],
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Releases the resources that [`reserve`](Self::reserve) has reserved for the operations.
    ///
    /// # Errors
    ///
    /// As for [`confirm`](Self::confirm).
    fn cancel(
        &self,
        sql: &mut C,
        batch: &[BatchEntry<Self::Operation>],
    ) -> impl Future<Output = Result<(), BoxError>> + Send;
}

/// A branch in a batch, with its operation as it is stored.
#[derive(Clone)]
pub struct Member {
    /// The branch's transaction.
    pub transaction: TransactionId,
    /// The service's operation, or the names of holds.
    pub operation: Bytes,
    /// The hash for the promise in a shared journal, if it is known before the operation runs.
    pub request: Option<RequestHash>,
}

impl Member {
    /// A member without the hash of its request.
    pub fn new(transaction: TransactionId, operation: impl Into<Bytes>) -> Self {
        Self {
            transaction,
            operation: operation.into(),
            request: None,
        }
    }
}

/// A [`BatchReservation`] without the type of its operations.
pub trait Methods<C>: Send + Sync {
    /// Fails if the service cannot parse the operation.
    ///
    /// # Errors
    ///
    /// The service's error.
    fn check(&self, operation: &[u8]) -> Result<(), BoxError>;

    /// Runs the service's `reserve`. Returns one vote for each member.
    fn reserve<'a>(
        &'a self,
        sql: &'a mut C,
        batch: &'a [Member],
    ) -> BoxFuture<'a, Result<Vec<Vote>, BoxError>>;

    /// Runs the service's `confirm` or `cancel`.
    fn end<'a>(
        &'a self,
        sql: &'a mut C,
        end: End,
        batch: &'a [Member],
    ) -> BoxFuture<'a, Result<(), BoxError>>;
}

fn read_all<C, B: BatchReservation<C>>(batch: &[Member]) -> Result<Vec<BatchEntry<B::Operation>>, BoxError> {
    let read = |member: &Member| {
        Ok(BatchEntry {
            transaction: member.transaction,
            operation: B::read(&member.operation)?,
        })
    };
    batch.iter().map(read).collect()
}

impl<C: Send, B: BatchReservation<C>> Methods<C> for B {
    fn check(&self, operation: &[u8]) -> Result<(), BoxError> {
        B::read(operation).map(drop)
    }

    fn reserve<'a>(
        &'a self,
        sql: &'a mut C,
        batch: &'a [Member],
    ) -> BoxFuture<'a, Result<Vec<Vote>, BoxError>> {
        Box::pin(async move {
            let entries = read_all::<C, B>(batch)?;
            let votes = BatchReservation::reserve(self, sql, &entries).await?;
            let (voted, asked) = (votes.len(), batch.len());
            if voted != asked {
                return Err(format!("reserve has returned {voted} votes for {asked} operations").into());
            }
            Ok(votes.into_iter().map(refuse_if_too_large).collect())
        })
    }

    fn end<'a>(
        &'a self,
        sql: &'a mut C,
        end: End,
        batch: &'a [Member],
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move {
            let entries = read_all::<C, B>(batch)?;
            match end {
                End::Confirm => self.confirm(sql, &entries).await,
                End::Cancel => self.cancel(sql, &entries).await,
            }
        })
    }
}

/// The participant checks the size of a result, too, but only after the batch has reserved.
fn refuse_if_too_large(vote: Vote) -> Vote {
    let size = vote.result().map_or(0, |result| result.as_bytes().len());
    Output::check_size(size).map_or_else(Vote::from, |()| vote)
}

/// The work of a participant with reservations.
pub enum Service<C> {
    /// Methods that get one operation at a time, each in its own SQL transaction.
    Single(Box<dyn Methods<C>>),
    /// Methods that get what is waiting.
    Batched(Box<dyn Methods<C>>),
    /// The library's own statements.
    Escrow(Box<EscrowTable>),
}

impl<C> Service<C> {
    /// Fails if this version of the service cannot parse the operation.
    pub(super) fn check(&self, operation: &[u8]) -> Result<(), BoxError> {
        match self {
            Self::Single(methods) | Self::Batched(methods) => methods.check(operation),
            Self::Escrow(_) => EscrowTable::check(operation),
        }
    }

    pub(super) fn takes_batches(&self) -> bool {
        !matches!(self, Self::Single(_))
    }

    /// Whether this many refusals in one batch are final. A service's method may have refused an operation
    /// because of the changes for another one, which it has refused, too.
    pub(super) fn trusts_refusals(&self, count: usize) -> bool {
        count <= 1 || matches!(self, Self::Escrow(_))
    }

    /// Whether the SQL transaction in which `reserve` has given these votes may commit. A service's method may
    /// have made changes for an operation before it refused it.
    pub fn may_commit(&self, votes: &[Vote]) -> bool {
        match self {
            Self::Single(_) | Self::Batched(_) => votes.iter().all(Vote::is_yes),
            Self::Escrow(_) => votes.iter().any(Vote::is_yes),
        }
    }
}
