//! Runs `reserve` for a batch, so that the result of each branch does not depend on its neighbours' faults.
//!
//! A batch is optimistic. After any failure it is rolled back, and each branch runs alone, as a batch of one,
//! whose failure is its own.

use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use unanimo_core::{Reason, Vote};

use super::queue::{Role, Turn, Waiter};
use super::{Member, Request, ReservationStore, Setback, promising};
use crate::{Preparation, ResourceError};

/// The result of a branch in a batch. None if the branch has to run alone.
pub(super) type Reply = Option<Result<Vote, ResourceError>>;

/// Reserves for a branch, with others if `may_share` and the service allow it.
pub(super) async fn reserve<S: ReservationStore>(
    store: &S,
    member: &Member,
    request: &Request,
    may_share: bool,
) -> Result<Preparation, ResourceError> {
    let shares = may_share && store.service().takes_batches() && matches!(request, Request::Operation);
    let shared = match shares {
        true => join(store, member.clone()).await,
        false => None,
    };
    let vote = match shared {
        Some(vote) => vote?,
        None => reserve_alone(store, member, request).await?,
    };
    let refusal = match vote {
        Vote::Yes | Vote::YesWith(_) => return Ok(Preparation::yes(S::redo(), vote.result().cloned())),
        Vote::ReadOnly => Preparation::ReadOnly,
        Vote::No { reason } => reason.into(),
    };
    store.check_refusal(member.transaction, refusal).await
}

async fn reserve_alone<S: ReservationStore>(
    store: &S,
    member: &Member,
    request: &Request,
) -> Result<Vote, ResourceError> {
    let vote = match store.try_reserve(std::slice::from_ref(member), request).await? {
        Ok(mut votes) => votes.pop().ok_or_else(interrupted)?,
        Err(setback) => own_vote(setback)?,
    };
    if vote.is_yes() {
        promising::open(store, vec![member.clone()], None);
    }
    Ok(vote)
}

/// The vote of a branch that was alone in its batch.
fn own_vote(setback: Setback) -> Result<Vote, ResourceError> {
    match setback {
        Setback::RolledBack(reason) | Setback::Ended(reason) => Ok(reason.into()),
        Setback::Elsewhere => Err(ResourceError::elsewhere()),
    }
}

async fn join<S: ReservationStore>(store: &S, member: Member) -> Reply {
    let bytes = member.operation.len();
    let reply = match store.batches().reserves.join(member, bytes).await {
        Role::Follower(reply) => reply,
        Role::Leader(batch, turn, reply) => {
            // Boxed to keep the future of each follower small.
            Box::pin(lead(store, batch, turn)).await;
            reply.await.ok()
        }
    };
    reply.unwrap_or_else(|| Some(Err(interrupted())))
}

fn interrupted() -> ResourceError {
    ResourceError::unavailable("the batch of reservations was interrupted")
}

/// Runs a batch, and replies to its calls.
async fn lead<S: ReservationStore>(store: &S, mut batch: Vec<Waiter<Member, Reply>>, turn: Turn) {
    // A refusal is sent only once the rest of the batch has reserved. If the rest fails, its changes may have
    // been the reason.
    let (mut refused, mut accepted) = (Vec::new(), Vec::new());
    while !batch.is_empty() {
        let members: Vec<Member> = batch.iter().map(|waiter| waiter.item.clone()).collect();
        // The participant would attribute a panic to the leader's transaction.
        let attempt = AssertUnwindSafe(store.try_reserve(&members, &Request::Operation));
        let votes = match attempt.catch_unwind().await {
            Ok(Ok(Ok(votes))) => votes,
            failed => {
                drop(turn);
                tracing::debug!(size = batch.len(), "batch of reservations failed");
                fail(store, batch, failed.ok()).await;
                return reply_all(refused.into_iter().map(|(waiter, _)| waiter), || None);
            }
        };
        let is_reserved = store.service().may_commit(&votes);
        for (waiter, vote) in std::mem::take(&mut batch).into_iter().zip(votes) {
            match (vote.is_yes(), is_reserved) {
                (true, true) => accepted.push((waiter, vote)),
                (true, false) => batch.push(waiter),
                (false, _) => refused.push((waiter, vote)),
            }
        }
    }
    let members = accepted.iter().map(|(waiter, _)| waiter.item.clone());
    promising::open(store, members.collect(), Some(turn));
    if !store.service().trusts_refusals(refused.len()) {
        reply_all(refused.drain(..).map(|(waiter, _)| waiter), || None);
    }
    let mut abandoned = Vec::new();
    for (waiter, vote) in accepted.into_iter().chain(refused) {
        let is_yes = vote.is_yes();
        if waiter.reply.send(Some(Ok(vote))).is_err() && is_yes {
            abandoned.push(waiter.item.transaction);
        }
    }
    for transaction in abandoned {
        // The call was cancelled, and its abort may have come before the reservation. If this fails, too, the
        // next start finds the reservation.
        promising::withdraw(store, transaction).await;
        let _ = store.release(transaction).await;
    }
}

/// Replies to the calls of a failed batch. `failure` is None after a panic.
async fn fail<S: ReservationStore>(
    store: &S,
    batch: Vec<Waiter<Member, Reply>>,
    failure: Option<Result<Result<Vec<Vote>, Setback>, ResourceError>>,
) {
    let is_alone = batch.len() == 1;
    let mut own = match failure {
        Some(Ok(Err(Setback::Ended(reason)))) => return refuse_all(batch, &reason),
        Some(Ok(Err(setback))) if is_alone => Some(own_vote(setback)),
        Some(Err(error)) if is_alone => Some(Err(error)),
        Some(Ok(_)) => None,
        Some(Err(_)) | None => return release_all(store, batch).await,
    };
    reply_all(batch, || own.take());
}

/// A second run would repeat the changes that the service has committed.
fn refuse_all(batch: Vec<Waiter<Member, Reply>>, reason: &Reason) {
    reply_all(batch, || Some(Ok(reason.clone().into())));
}

/// Ends what a batch may have left at the server, before its branches run alone. One at a time, because each
/// may need a connection to kill the batch's session.
async fn release_all<S: ReservationStore>(store: &S, batch: Vec<Waiter<Member, Reply>>) {
    for index in 0..batch.len() {
        if let Err(error) = store.release(batch[index].item.transaction).await {
            let error = error.to_string();
            return reply_all(batch, || Some(Err(ResourceError::unavailable(error.clone()))));
        }
    }
    reply_all(batch, || None);
}

fn reply_all(batch: impl IntoIterator<Item = Waiter<Member, Reply>>, mut reply: impl FnMut() -> Reply) {
    for waiter in batch {
        // The send fails only if the call was cancelled.
        let _ = waiter.reply.send(reply());
    }
}
