//! Interactive branches: the application sends operations one by one, before a coordinator requests the vote.
//!
//! Joined work is neither durable nor promised: it is lost in a crash, and released at its deadline or when
//! one of its operations is refused. Only a `Prepare` turns it into a promise, after the resource manager's
//! vote.
//!
//! A branch takes each operation of a numbered call once, and promises only the work that the initiator's
//! [`Receipt`] names (R9).

use super::{
    BranchEffect, BranchEffects, JoinAnswer, JoinRequest, Phase, PrepareRequest, Resolution, Transition,
    Work, finish_aborted, ignore, no, release_locks,
};
use crate::mutants::{self, Mutant};
use crate::reason::{ABORTED, EXPIRED, OTHER_WORK, TOO_LATE, UNFINISHED};
use crate::{Cause, IgnoreReason, OperationId, Reason, Receipt, Timestamp, TransactionId, Vote};

const MIXED: &str = "only some operations of the transaction have joined through a JoinLayer: join all of them \
                     through the call's Enlistment";

fn refused(reason: impl Into<Reason>) -> JoinAnswer {
    JoinAnswer::Refused {
        reason: reason.into(),
    }
}

fn committing() -> JoinAnswer {
    let text = "the commit of the transaction has begun here, it takes no more operations";
    refused(Reason::new(Cause::Ended, text))
}

/// Aborts the branch, which has not voted Yes: releases its locks, if any, and also emits the effects `then`.
fn release(
    transaction: TransactionId,
    work: Work,
    reason: impl Into<Reason>,
    then: BranchEffects,
) -> Transition {
    match work {
        Work::Read => finish_aborted(transaction, reason, then),
        Work::Held { redo } => release_locks(redo, reason, then),
    }
}

/// Abandons a running operation. Its locks are released once the resource manager has finished it.
fn interrupt(done: Option<Work>, reason: impl Into<Reason>, mut then: BranchEffects) -> Transition {
    let reason = reason.into();
    then.insert(0, BranchEffect::AnswerPendingJoin(refused(reason.clone())));
    (Phase::Interrupted { done, reason }, then)
}

/// Whether the operation is the next one of its call. A repeated call starts with an operation that the
/// branch already has.
fn is_next(receipt: Option<&Receipt>, id: Option<&OperationId>) -> bool {
    let Some(id) = id else {
        return true;
    };
    let held = receipt.and_then(|receipt| receipt.calls.get(&id.call));
    held.copied().unwrap_or_default() == id.index || mutants::is_on(Mutant::M37)
}

/// The receipt after this operation has joined.
fn with_operation(receipt: Option<Box<Receipt>>, id: Option<OperationId>) -> Option<Box<Receipt>> {
    let Some(id) = id else {
        return receipt;
    };
    let mut receipt = receipt.unwrap_or_else(|| Box::new(Receipt::new(id.generation)));
    receipt.calls.insert(id.call, id.index.saturating_add(1));
    Some(receipt)
}

pub(super) fn join(
    transaction: TransactionId,
    phase: Phase,
    request: JoinRequest,
    now: Timestamp,
) -> Transition {
    let answer = |phase, answer| (phase, BranchEffects::from([BranchEffect::AnswerJoin(answer)]));
    let (operation, id) = (request.operation.clone(), request.id.as_ref());
    let joining = |request, done, receipt, effect| {
        let request = Box::new(request);
        (
            Phase::Joining {
                request,
                done,
                receipt,
            },
            BranchEffects::from([effect]),
        )
    };
    match phase {
        Phase::Unknown if !is_next(None, id) => answer(phase, JoinAnswer::Repeated),
        Phase::Joined { ref receipt, .. } if !is_next(receipt.as_deref(), id) => {
            answer(phase, JoinAnswer::Repeated)
        }
        Phase::Joining {
            request: ref running,
            ref receipt,
            ..
        } if !is_next(receipt.as_deref(), id) || (id.is_some() && running.id.as_ref() == id) => {
            answer(phase, JoinAnswer::Repeated)
        }
        Phase::Unknown if now >= request.deadline => answer(phase, refused(EXPIRED)),
        // One refused operation aborts the branch, so that the rest of its work cannot be committed by
        // mistake.
        Phase::Joined { work, .. } if now >= request.deadline => {
            let reply = BranchEffects::from([BranchEffect::AnswerJoin(refused(EXPIRED))]);
            release(transaction, work, EXPIRED, reply)
        }
        // No receipt covers an operation without a number, so it would commit unseen beside numbered ones.
        Phase::Joined { work, receipt, .. } if receipt.is_some() != id.is_some() => {
            let reply = BranchEffects::from([BranchEffect::AnswerJoin(refused(Reason::failed(MIXED)))]);
            release(transaction, work, Reason::failed(MIXED), reply)
        }
        Phase::Unknown => joining(request, None, None, BranchEffect::Join(operation)),
        Phase::Joined { work, receipt, .. } => {
            let effect = match &work {
                // The earlier operations only read, so there are no locks to extend, and this operation
                // starts like a first one.
                Work::Read => BranchEffect::Join(operation),
                Work::Held { redo } => BranchEffect::Extend {
                    redo: redo.clone(),
                    operation,
                },
            };
            joining(request, Some(work), receipt, effect)
        }
        Phase::Joining { .. } => answer(phase, JoinAnswer::Busy),
        Phase::Cancelling => answer(phase, refused(ABORTED)),
        Phase::Interrupted { ref reason, .. }
        | Phase::Aborting { ref reason, .. }
        | Phase::Finished(super::Finish::Aborted { ref reason }) => {
            let refused = refused(reason.clone());
            answer(phase, refused)
        }
        Phase::Preparing(_)
        | Phase::Promising(_)
        | Phase::Prepared(_)
        | Phase::Committing(_)
        | Phase::Recording { .. }
        | Phase::Finished(super::Finish::Committed { .. } | super::Finish::ReadOnly { .. }) => {
            answer(phase, committing())
        }
    }
}

/// Handles the resource manager's result for a joining operation.
pub(super) fn handle_resolution(
    transaction: TransactionId,
    request: JoinRequest,
    (done, receipt): (Option<Work>, Option<Box<Receipt>>),
    resolution: Resolution,
    now: Timestamp,
) -> Transition {
    let work = match (resolution, done) {
        (Resolution::Yes { redo, .. }, _) => Work::Held { redo },
        (Resolution::ReadOnly, done) => done.unwrap_or(Work::Read),
        // One refused operation aborts the branch, as in `join`.
        (Resolution::No { reason }, done) => {
            let reply = BranchEffects::from([BranchEffect::AnswerPendingJoin(refused(reason.clone()))]);
            return release(transaction, done.unwrap_or(Work::Read), reason, reply);
        }
        (Resolution::NoWithLocks { reason, redo }, _) => {
            let reply = BranchEffects::from([BranchEffect::AnswerPendingJoin(refused(reason.clone()))]);
            return release(transaction, Work::Held { redo }, reason, reply);
        }
        (Resolution::Promised(promise), _) => {
            let reply = BranchEffects::from([BranchEffect::AnswerPendingJoin(committing())]);
            return (Phase::Prepared(promise.prepared), reply);
        }
        (Resolution::Committed { request_hash }, _) => {
            let reply = BranchEffects::from([BranchEffect::AnswerPendingJoin(committing())]);
            return (Phase::Finished(super::Finish::Committed { request_hash }), reply);
        }
    };
    if now >= request.deadline {
        let reply = BranchEffects::from([BranchEffect::AnswerPendingJoin(refused(EXPIRED))]);
        return release(transaction, work, EXPIRED, reply);
    }
    let (receipt, deadline) = (with_operation(receipt, request.id), request.deadline);
    (
        Phase::Joined {
            work,
            receipt,
            deadline,
        },
        BranchEffects::from([BranchEffect::AnswerPendingJoin(JoinAnswer::Joined)]),
    )
}

/// Handles the resource manager's result for an abandoned operation.
pub(super) fn handle_interrupted_resolution(
    transaction: TransactionId,
    done: Option<Work>,
    reason: impl Into<Reason>,
    resolution: Resolution,
) -> Transition {
    let work = match resolution {
        Resolution::Yes { redo, .. } | Resolution::NoWithLocks { redo, .. } => Work::Held { redo },
        Resolution::ReadOnly | Resolution::No { .. } => done.unwrap_or(Work::Read),
        // Only a decision releases a promise (R3). If an Abort interrupted the operation, the coordinator
        // redelivers the Abort.
        Resolution::Promised(promise) => return (Phase::Prepared(promise.prepared), BranchEffects::new()),
        Resolution::Committed { request_hash } => {
            return (
                Phase::Finished(super::Finish::Committed { request_hash }),
                BranchEffects::new(),
            );
        }
    };
    match work {
        Work::Read => finish_aborted(
            transaction,
            reason,
            BranchEffects::from([BranchEffect::Acknowledge]),
        ),
        Work::Held { .. } => release(transaction, work, reason, BranchEffects::new()),
    }
}

/// Whether this Prepare is for the joined work, and not for another request under the same id. Such a Prepare
/// has no operation, and its request hash is that of an interactive transaction of its members (R12).
pub(super) fn is_for_joined_work(request: &PrepareRequest) -> bool {
    request.operation.is_none() && request.request_hash.is_of_members(&request.members)
}

/// Handles a Prepare that arrives while an operation is running.
pub(super) fn prepare_unfinished(done: Option<Work>) -> Transition {
    interrupt(
        done,
        UNFINISHED,
        BranchEffects::from([BranchEffect::Vote(no(UNFINISHED))]),
    )
}

/// Handles a Prepare for joined work by requesting the resource manager's vote on its locks. Read-only work
/// needs no such vote.
pub(super) fn prepare(
    transaction: TransactionId,
    work: Work,
    receipt: Option<Box<Receipt>>,
    request: PrepareRequest,
    now: Timestamp,
) -> Transition {
    let is_nested = |receipt: &Receipt| receipt.calls.keys().any(|call| call.parts().len() > 1);
    let skips_check = mutants::is_on(Mutant::M38)
        || (mutants::is_on(Mutant::M47) && request.receipt.as_deref().is_some_and(is_nested));
    // A leader that takes the transaction over has no receipt, as it has no operations (R6), so it cannot
    // complete this branch.
    if receipt != request.receipt && !skips_check {
        let reply = BranchEffects::from([BranchEffect::Vote(no(OTHER_WORK))]);
        return release(transaction, work, OTHER_WORK, reply);
    }
    if now >= request.deadline {
        let reply = BranchEffects::from([BranchEffect::Vote(no(TOO_LATE))]);
        return release(transaction, work, TOO_LATE, reply);
    }
    match work {
        Work::Held { redo } => (
            Phase::Preparing(request),
            BranchEffects::from([BranchEffect::RequestVote { redo }]),
        ),
        Work::Read => {
            let request_hash = request.request_hash;
            (
                Phase::Finished(super::Finish::ReadOnly { request_hash }),
                BranchEffects::from([BranchEffect::Vote(Vote::ReadOnly)]),
            )
        }
    }
}

pub(super) fn abort_unfinished(done: Option<Work>) -> Transition {
    interrupt(done, ABORTED, BranchEffects::new())
}

pub(super) fn abort(transaction: TransactionId, work: Work) -> Transition {
    match work {
        Work::Read => finish_aborted(
            transaction,
            ABORTED,
            BranchEffects::from([BranchEffect::Acknowledge]),
        ),
        Work::Held { .. } => release(transaction, work, ABORTED, BranchEffects::new()),
    }
}

/// Releases joined work. It is not promised, so no inquiry is needed.
pub(super) fn abandon(transaction: TransactionId, phase: Phase, reason: impl Into<Reason>) -> Transition {
    match phase {
        Phase::Joining { done, .. } => interrupt(done, reason, BranchEffects::new()),
        Phase::Joined { work, .. } => release(transaction, work, reason, BranchEffects::new()),
        phase @ (Phase::Unknown
        | Phase::Preparing(_)
        | Phase::Cancelling
        | Phase::Interrupted { .. }
        | Phase::Promising(_)
        | Phase::Prepared(_)
        | Phase::Committing(_)
        | Phase::Aborting { .. }
        | Phase::Recording { .. }
        | Phase::Finished(_)) => ignore(phase, IgnoreReason::LateTimer),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::Operation;

    #[test]
    fn a_join_after_its_deadline_releases_earlier_work() {
        let time = Timestamp::from_unix_ms;
        let redo = Bytes::from_static(b"redo");
        let phase = Phase::Joined {
            work: Work::Held { redo: redo.clone() },
            receipt: None,
            deadline: time(100),
        };
        let request = JoinRequest {
            cluster: "shop".parse().unwrap(),
            operation: Operation::new("debit"),
            id: None,
            deadline: time(50),
        };
        let (phase, effects) = join(TransactionId::new(time(1), 1), phase, request, time(60));
        assert!(matches!(phase, Phase::Aborting { .. }), "{phase:?}");
        let refusal = BranchEffect::AnswerJoin(refused(EXPIRED));
        assert_eq!(effects[..], [refusal, BranchEffect::Abort { redo }]);
    }
}
