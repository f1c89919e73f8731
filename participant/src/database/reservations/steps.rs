//! The steps of reservations and holds within one SQL transaction.
//!
//! Every function locks the row of a hold before the service's method locks its own rows, so that two of them
//! cannot deadlock. After an error or a No the caller has to roll back.

use std::collections::BTreeSet;

use unanimo_core::{Hold, HoldId, Output, Vote};

use super::{NewHold, ReleaseCause, Request, ReservationStore};
use crate::{TransactionId, refusal_reason};

/// An open SQL transaction, in which the service's methods and the database's own statements run.
pub trait Steps<O>: Send {
    /// Why a step has failed.
    type Failure: From<StoredFault> + Send;

    /// Runs the service's `reserve`.
    fn reserve(&mut self, operation: &O) -> impl Future<Output = Result<Vote, Self::Failure>> + Send;

    /// Runs the service's `confirm` or `cancel`.
    fn end(&mut self, end: End, operation: &O) -> impl Future<Output = Result<(), Self::Failure>> + Send;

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
    /// Its operation cannot be parsed. A retry may succeed, in a later version of the service.
    Unreadable(String),
    /// A promised hold was removed by hand.
    Lost(String),
}

fn unreadable(error: impl std::fmt::Display) -> StoredFault {
    StoredFault::Unreadable(format!(
        "cannot read the reserved operation: {error}; run a version of the service that can"
    ))
}

/// Runs the service's `reserve`, or takes over the holds that the request names.
///
/// # Errors
///
/// A step has failed.
pub async fn reserve<O: Sync, T: Steps<O>>(
    steps: &mut T,
    transaction: TransactionId,
    request: &Request<O>,
) -> Result<Vote, T::Failure> {
    let holds = match request {
        Request::Operation(operation) => return steps.reserve(operation).await,
        Request::Malformed(error) => return Ok(refusal_reason(&**error).into()),
        Request::Holds(holds) => holds,
    };
    for hold in holds {
        let found = steps.lock_hold(hold).await?;
        let vote = hold.vote(found.map(|found| found.state), transaction);
        if !vote.is_yes() {
            return Ok(vote);
        }
        steps.change_holds(HoldChange::Promise(hold, transaction)).await?;
    }
    Ok(Vote::Yes)
}

/// Applies a decision to the stored operation of a locked reservation.
///
/// # Errors
///
/// A step has failed, or there is a [`StoredFault`].
pub async fn apply<S: ReservationStore, T: Steps<S::Operation>>(
    steps: &mut T,
    transaction: TransactionId,
    end: End,
    operation: &[u8],
) -> Result<(), T::Failure> {
    let holds = match Request::parse::<S>(operation) {
        Request::Operation(operation) => return steps.end(end, &operation).await,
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
        end_hold::<S, T>(steps, hold, &found, End::Confirm).await?;
    }
    Ok(())
}

/// Takes or renews a hold, and commits after a Yes.
///
/// # Errors
///
/// A step has failed.
pub async fn take_hold<O: Sync, T: Steps<O>>(
    steps: &mut T,
    hold: &NewHold<'_>,
    operation: &O,
) -> Result<Vote, T::Failure> {
    let (claim, id) = (steps.claim_hold(hold).await?, hold.id);
    let vote = match claim {
        Claim::New => steps.reserve(operation).await?,
        Claim::Renewed => Vote::Yes,
        Claim::OtherOperation => Vote::no(format!("the hold {id} is for another operation")),
        Claim::Vanished => Vote::busy(format!("the hold {id} has just ended")),
    };
    if let Some(Err(too_large)) = vote
        .result()
        .map(|result| Output::check_size(result.as_bytes().len()))
    {
        return Ok(too_large.into());
    }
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
pub async fn release_hold<S: ReservationStore, T: Steps<S::Operation>>(
    steps: &mut T,
    hold: &HoldId,
    cause: ReleaseCause,
) -> Result<bool, T::Failure> {
    let found = steps.lock_hold(hold).await?;
    let release = match found {
        None => Release::Absent(cause),
        Some(found) if !cause.may_end(found.state) => Release::Kept,
        Some(found) => {
            end_hold::<S, T>(steps, hold, &found, End::Cancel).await?;
            Release::Cancelled
        }
    };
    steps.commit_release(release).await?;
    Ok(!matches!(release, Release::Kept))
}

/// Deletes the row before the service's method runs, so that the hold does not end twice if the method itself
/// commits.
async fn end_hold<S: ReservationStore, T: Steps<S::Operation>>(
    steps: &mut T,
    hold: &HoldId,
    found: &StoredHold,
    end: End,
) -> Result<(), T::Failure> {
    let operation = S::read(&found.operation).map_err(unreadable)?;
    steps.change_holds(HoldChange::Delete(hold)).await?;
    steps.end(end, &operation).await
}
