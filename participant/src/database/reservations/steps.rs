//! The steps of reservations and holds within one SQL transaction.
//!
//! Every function locks the row of a hold before the service's method locks its own rows, so that two of them
//! cannot deadlock. After an error or a No the caller has to roll back.

use std::collections::{BTreeSet, HashSet};

use unanimo_core::{Hold, HoldId, Vote};

use super::{Member, NewHold, ReleaseCause, Request, Service};
use crate::{TransactionId, refusal_reason};

/// An open SQL transaction, in which the service's methods and the database's own statements run.
pub trait Steps: Send {
    /// Why a step has failed.
    type Failure: From<StoredFault> + Send;

    /// The connection that the service's methods get.
    type Connection;

    /// The service's methods, or its escrow.
    fn service(&self) -> &Service<Self::Connection>;

    /// Runs the service's `reserve`.
    fn reserve(&mut self, batch: &[Member]) -> impl Future<Output = Result<Vec<Vote>, Self::Failure>> + Send;

    /// Runs the service's `confirm` or `cancel`.
    fn end(&mut self, end: End, batch: &[Member]) -> impl Future<Output = Result<(), Self::Failure>> + Send;

    /// Follows a method of the service if another one will run, possibly for another tenant.
    fn separate_methods(&mut self) -> impl Future<Output = Result<(), Self::Failure>> + Send;

    /// Locks the id of a hold, and renews the hold if it exists.
    fn claim_hold(&mut self, hold: &NewHold<'_>)
    -> impl Future<Output = Result<Claim, Self::Failure>> + Send;

    /// Commits a claimed hold durably.
    fn commit_hold(
        &mut self,
        hold: &NewHold<'_>,
        claim: Claim,
    ) -> impl Future<Output = Result<(), Self::Failure>> + Send;

    /// Locks a hold, and reads it.
    fn lock_hold(
        &mut self,
        hold: &HoldId,
    ) -> impl Future<Output = Result<Option<StoredHold>, Self::Failure>> + Send;

    /// Changes the rows of holds.
    fn change_holds(
        &mut self,
        change: HoldChange<'_>,
    ) -> impl Future<Output = Result<(), Self::Failure>> + Send;

    /// Commits the attempt to release a hold.
    fn commit_release(&mut self, release: Release) -> impl Future<Output = Result<(), Self::Failure>> + Send;
}

/// The effect of a decision on a reservation.
#[derive(Clone, Copy)]
pub enum End {
    /// After a commit.
    Confirm,
    /// After an abort, and for a hold that is released.
    Cancel,
}

/// The row of a hold.
pub struct StoredHold {
    /// The service's operation.
    pub operation: Vec<u8>,
    /// Whether it is promised or overdue.
    pub state: Hold,
}

/// What [`Steps::claim_hold`] has found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// No hold had this id.
    New,
    /// The hold exists with the same operation.
    Renewed,
    /// The hold exists with another operation.
    OtherOperation,
    /// The hold has ended between two statements.
    Vanished,
}

/// A change of the table of holds.
#[derive(Clone, Copy)]
pub enum HoldChange<'a> {
    /// Stores the transaction that takes over a locked hold.
    Promise(&'a HoldId, TransactionId),
    /// Returns the holds of an aborted transaction to their customer.
    ClearPromise(&'a BTreeSet<HoldId>, TransactionId),
    /// Deletes a locked hold.
    Delete(&'a HoldId),
}

/// The result of an attempt to release a hold.
#[derive(Clone, Copy)]
pub enum Release {
    /// The service's `cancel` has run.
    Cancelled,
    /// The hold may not end.
    Kept,
    /// There is no such hold. An earlier release may be visible, but not durable yet.
    Absent(ReleaseCause),
}

/// A stored row that prevents a decision or a release.
pub enum StoredFault {
    /// Its operation cannot be parsed, or does not suit the data. A retry may succeed, after a repair.
    Unreadable(String),
    /// A promised hold was removed by hand.
    Lost(String),
}

fn unreadable(error: impl std::fmt::Display) -> StoredFault {
    StoredFault::Unreadable(format!(
        "cannot read the reserved operation: {error}; run a version of the service that can"
    ))
}

/// Runs the service's `reserve`, or takes over the holds that the request of the only member names.
///
/// # Errors
///
/// A step has failed.
pub async fn reserve<T: Steps>(
    steps: &mut T,
    batch: &[Member],
    request: &Request,
) -> Result<Vec<Vote>, T::Failure> {
    let holds = match request {
        Request::Operation => return steps.reserve(batch).await,
        Request::Malformed(error) => return Ok(vec![refusal_reason(&**error).into()]),
        Request::Holds(holds) => holds,
    };
    let transaction = batch[0].transaction;
    for hold in holds {
        let found = steps.lock_hold(hold).await?;
        let vote = Hold::vote(hold, found.map(|found| found.state), transaction);
        if !vote.is_yes() {
            return Ok(vec![vote]);
        }
        steps.change_holds(HoldChange::Promise(hold, transaction)).await?;
    }
    Ok(vec![Vote::Yes])
}

/// The transactions that cannot stay in a batch of decisions: all but the `undecided` ones with a plain
/// operation. None if the batch can be applied, as a batch of one always can.
pub fn find_misfits<C>(
    service: &Service<C>,
    batch: &[TransactionId],
    undecided: &[Member],
) -> Option<HashSet<TransactionId>> {
    if batch.len() == 1 {
        return None;
    }
    let mut misfits: HashSet<TransactionId> = batch.iter().copied().collect();
    for member in undecided {
        if let Request::Operation = Request::parse(service, &member.operation) {
            misfits.remove(&member.transaction);
        }
    }
    (!misfits.is_empty()).then_some(misfits)
}

/// Applies a decision to the stored operations of locked reservations, which have no
/// [misfits](find_misfits).
///
/// # Errors
///
/// A step has failed, or there is a [`StoredFault`].
pub async fn apply<T: Steps>(steps: &mut T, end: End, batch: &[Member]) -> Result<(), T::Failure> {
    let [only] = batch else {
        return steps.end(end, batch).await;
    };
    let transaction = only.transaction;
    let holds = match Request::parse(steps.service(), &only.operation) {
        Request::Operation => return steps.end(end, batch).await,
        Request::Malformed(error) => return Err(unreadable(error).into()),
        Request::Holds(holds) => holds,
    };
    if let End::Cancel = end {
        return steps
            .change_holds(HoldChange::ClearPromise(&holds, transaction))
            .await;
    }
    for (index, hold) in holds.iter().enumerate() {
        if index > 0 {
            steps.separate_methods().await?;
        }
        let found = steps.lock_hold(hold).await?;
        let Some(found) = found.filter(|found| found.state.promised_by == Some(transaction)) else {
            return Err(StoredFault::Lost(format!("unanimo_holds lacks the hold {hold}")).into());
        };
        let member = Member::new(transaction, found.operation);
        end_hold(steps, hold, member, End::Confirm).await?;
    }
    Ok(())
}

/// Takes or renews a hold, and commits after a Yes.
///
/// # Errors
///
/// A step has failed.
pub async fn take_hold<T: Steps>(steps: &mut T, hold: &NewHold<'_>) -> Result<Vote, T::Failure> {
    let (claim, id) = (steps.claim_hold(hold).await?, hold.id);
    let vote = match claim {
        Claim::New => {
            let member = Member::new(Hold::placeholder_transaction(id), hold.operation.to_vec());
            steps.reserve(&[member]).await?.remove(0)
        }
        Claim::Renewed => Vote::Yes,
        Claim::OtherOperation => Vote::no(format!("the hold {id} is for another operation")),
        Claim::Vanished => Vote::busy(format!("the hold {id} has just ended")),
    };
    if vote.is_yes() {
        steps.commit_hold(hold, claim).await?;
    }
    Ok(vote)
}

/// Releases a hold, and commits. Returns false, and keeps the hold, if it may not end for this cause.
///
/// # Errors
///
/// A step has failed, or there is a [`StoredFault`].
pub async fn release_hold<T: Steps>(
    steps: &mut T,
    hold: &HoldId,
    cause: ReleaseCause,
) -> Result<bool, T::Failure> {
    let found = steps.lock_hold(hold).await?;
    let release = match found {
        None => Release::Absent(cause),
        Some(found) if !cause.may_end(found.state) => Release::Kept,
        Some(found) => {
            let member = Member::new(Hold::placeholder_transaction(hold), found.operation);
            end_hold(steps, hold, member, End::Cancel).await?;
            Release::Cancelled
        }
    };
    steps.commit_release(release).await?;
    Ok(!matches!(release, Release::Kept))
}

/// Deletes the row before the service's method runs, so that the hold does not end twice if the method itself
/// commits.
async fn end_hold<T: Steps>(
    steps: &mut T,
    hold: &HoldId,
    member: Member,
    end: End,
) -> Result<(), T::Failure> {
    steps.service().check(&member.operation).map_err(unreadable)?;
    steps.change_holds(HoldChange::Delete(hold)).await?;
    steps.end(end, &[member]).await
}
