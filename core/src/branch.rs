//! The state machine of a branch: the part of a transaction at one participant.
//!
//! A [`Branch`] stands between the coordinator's messages, the service's resource manager and the
//! participant's journal. In a commit without faults, a Prepare makes the resource manager do the work and
//! take its *locks*: row locks, reserved amounts, or whatever else ensures that it can commit later. The
//! branch writes a Prepared record, and votes Yes. On a Commit the resource manager applies the work, and the
//! branch writes a Committed record and acknowledges.
//!
//! ```text
//! Unknown ─► Preparing ─► Promising ─► Prepared ─► Committing ─► Recording ─► Finished
//!    │           ▲                        │                                      ▲
//!    ▼           │                        └──────► Aborting ─────────────────────┘
//! Joining ─► Joined
//! ```
//!
//! In an interactive transaction the application calls the service itself, so the work arrives ahead of the
//! Prepare, and the branch begins with `Joining`.
//!
//! # R3: a Yes is a promise
//!
//! Once a Yes has left the process, the coordinator may commit. So the branch votes Yes only after its
//! Prepared record is durable, and from then on only the decision releases its locks: no deadline does, and
//! no restart. Before that point it may abort whenever it likes.
//!
//! # R4: No is remembered
//!
//! An Abort may overtake the Prepare of its transaction, and a Prepare may arrive again after a No. If the
//! branch then did the work, it would take locks for a transaction that has already ended. So an aborted
//! branch leaves a *tombstone*, which answers every later Prepare with No. The tombstone needs no forced
//! write: a branch that loses it and promises after all is in doubt, inquires, and learns the decision.
//!
//! # R9: every message may be late, lost, repeated or reordered
//!
//! Each input is handled in each phase. A repeated Prepare gets the vote of the first, and a repeated
//! decision another acknowledgement, without further effects. A message that no correct coordinator can send,
//! such as a Commit for an aborted branch, is a [`Violation`]: the branch refuses it and changes nothing, and
//! the driver raises an alarm.
//!
//! The application's own calls may be repeated, too. So they are numbered, and a branch promises only if it
//! has exactly the calls that the initiator's [`Receipt`](crate::Receipt) lists.
//!
//! # Phases
//!
//! | Phase | Meaning | May it abort unilaterally? |
//! |---|---|---|
//! | `Unknown` | the participant has no state for the transaction | yes |
//! | `Joining` | the resource manager works on an operation that the application sent | yes |
//! | `Joined` | that work is done and held; no vote was requested | yes |
//! | `Interrupted` | as `Joining`, but the branch aborts, unless another process has promised | already aborting |
//! | `Preparing` | the resource manager works on the operation, or votes on joined work | yes |
//! | `Cancelling` | as `Preparing`, but an Abort has arrived | already aborting |
//! | `Promising` | the resource manager could commit; the Prepared record is not durable yet | yes |
//! | `Prepared` | the record is durable: in doubt until the decision is known (R3) | **no** |
//! | `Committing` | the decision is Commit; the resource manager applies it | – |
//! | `Aborting` | the branch aborts; the resource manager releases its locks | – |
//! | `Recording` | committed by the resource manager; the Committed record is not durable yet | – |
//! | `Finished` | committed, aborted (a tombstone, R4) or read-only | – |

mod join;
mod messages;
mod phase;
mod queries;

use bytes::Bytes;

pub use messages::{
    BranchEffect, BranchEffects, BranchInput, JoinAnswer, JoinRequest, PrepareRequest, Resolution,
    SharedPromise,
};
pub use phase::{Finish, Phase, Work};

use crate::mutants::{self, Mutant};
use crate::reason::{ABORTED, EXPIRED, NEVER_SAW, OTHER_REQUEST, SUPERSEDED, TOO_LATE};
use crate::record::Contradiction;
use crate::{
    Decision, IgnoreReason, Output, Prepared, Reason, Record, RequestHash, Timestamp, TransactionId,
    Violation, Vote,
};

/// The state machine of one transaction at one participant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Branch {
    transaction: TransactionId,
    phase: Phase,
}

impl Branch {
    /// A branch in its initial phase, `Unknown`.
    pub fn unknown(transaction: TransactionId) -> Self {
        Self {
            transaction,
            phase: Phase::Unknown,
        }
    }

    /// A branch in doubt, from a journal that several processes share.
    pub fn promised(transaction: TransactionId, promise: Prepared) -> Self {
        Self {
            transaction,
            phase: Phase::Prepared(promise),
        }
    }

    /// A finished branch, as stored in a participant's table.
    pub fn finished(transaction: TransactionId, finish: Finish) -> Self {
        Self {
            transaction,
            phase: Phase::Finished(finish),
        }
    }

    /// The transaction that the branch is part of.
    pub fn transaction(&self) -> TransactionId {
        self.transaction
    }

    /// The current phase: see the module's table.
    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// The promise, if the branch is in doubt: prepared, without a known decision.
    pub fn in_doubt(&self) -> Option<&Prepared> {
        match &self.phase {
            Phase::Prepared(prepared) => Some(prepared),
            Phase::Unknown
            | Phase::Joining { .. }
            | Phase::Joined { .. }
            | Phase::Interrupted { .. }
            | Phase::Preparing(_)
            | Phase::Cancelling
            | Phase::Promising(_)
            | Phase::Committing(_)
            | Phase::Aborting { .. }
            | Phase::Recording { .. }
            | Phase::Finished(_) => None,
        }
    }

    /// Applies one record of the journal, at recovery.
    pub(crate) fn replay(self, record: Record) -> Result<Self, Contradiction> {
        let contradiction = |known, found| Contradiction {
            transaction: self.transaction,
            known,
            found,
        };
        let phase = match (self.phase, record) {
            (phase, Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. }) => phase,
            (Phase::Unknown, Record::Prepared(_, prepared)) => Phase::Prepared(prepared),
            (Phase::Prepared(_), Record::Prepared(..)) => {
                return Err(contradiction("Prepared", "Prepared"));
            }
            // The Prepared record may have been deleted from the journal already.
            (Phase::Unknown | Phase::Prepared(_), Record::Committed { request_hash, .. }) => {
                Phase::Finished(Finish::Committed { request_hash })
            }
            (Phase::Unknown | Phase::Prepared(_), Record::Aborted { reason, .. }) => {
                Phase::Finished(Finish::Aborted { reason })
            }
            (Phase::Finished(Finish::Committed { request_hash }), Record::Committed { .. }) => {
                Phase::Finished(Finish::Committed { request_hash })
            }
            (Phase::Finished(Finish::Aborted { reason }), Record::Aborted { .. }) => {
                Phase::Finished(Finish::Aborted { reason })
            }
            (Phase::Finished(Finish::Committed { .. }), Record::Aborted { .. }) => {
                return Err(contradiction("Committed", "Aborted"));
            }
            (Phase::Finished(Finish::Committed { .. }), Record::Prepared(..)) => {
                return Err(contradiction("Committed", "Prepared"));
            }
            (Phase::Finished(Finish::Aborted { .. }), Record::Committed { .. }) => {
                return Err(contradiction("Aborted", "Committed"));
            }
            (Phase::Finished(Finish::Aborted { .. }), Record::Prepared(..)) => {
                return Err(contradiction("Aborted", "Prepared"));
            }
            (
                Phase::Finished(Finish::ReadOnly { .. })
                | Phase::Joining { .. }
                | Phase::Joined { .. }
                | Phase::Interrupted { .. }
                | Phase::Preparing(_)
                | Phase::Cancelling
                | Phase::Promising(_)
                | Phase::Committing(_)
                | Phase::Aborting { .. }
                | Phase::Recording { .. },
                Record::Prepared(..) | Record::Committed { .. } | Record::Aborted { .. },
            ) => unreachable!("these phases are not durable, so they never occur in a replay"),
        };
        Ok(Self {
            transaction: self.transaction,
            phase,
        })
    }

    /// Applies one input in place, as [`step`](Self::step).
    pub fn advance(&mut self, input: BranchInput, now: Timestamp) -> BranchEffects {
        let branch = std::mem::replace(self, Self::unknown(self.transaction));
        let effects;
        (*self, effects) = branch.step(input, now);
        effects
    }

    /// Applies one input. The driver executes the effects in order.
    pub fn step(self, input: BranchInput, now: Timestamp) -> (Self, BranchEffects) {
        let transaction = self.transaction;
        let (phase, effects) = match input {
            BranchInput::Join(request) => join::join(transaction, self.phase, request, now),
            BranchInput::DeadlinePassed => join::abandon(transaction, self.phase, EXPIRED),
            BranchInput::Superseded => join::abandon(transaction, self.phase, SUPERSEDED),
            BranchInput::Prepare(request) => prepare(transaction, self.phase, request, now),
            BranchInput::Resolved(resolution) => handle_resolution(transaction, self.phase, resolution, now),
            BranchInput::Recorded => handle_recorded(self.phase),
            BranchInput::Commit { request_hash } => commit(self.phase, request_hash),
            BranchInput::Abort => abort(transaction, self.phase),
            BranchInput::Answered {
                request_hash,
                decision,
            } => handle_inquiry_answer(transaction, self.phase, request_hash, &decision),
            BranchInput::Applied => handle_applied(transaction, self.phase),
            BranchInput::TimerFired => handle_timer(transaction, self.phase),
        };
        (Self { transaction, phase }, effects)
    }
}

type Transition = (Phase, BranchEffects);

fn no(reason: impl Into<Reason>) -> Vote {
    reason.into().into()
}

fn ignore(phase: Phase, why: IgnoreReason) -> Transition {
    (phase, BranchEffects::from([BranchEffect::Ignored(why)]))
}

fn refuse(phase: Phase, violation: Violation) -> Transition {
    (phase, BranchEffects::from([BranchEffect::Refuse(violation)]))
}

/// Ends the branch with a tombstone. The effects `then` follow without waiting for the tombstone to be
/// durable (R4).
fn finish_aborted(transaction: TransactionId, reason: impl Into<Reason>, then: BranchEffects) -> Transition {
    let reason = reason.into();
    let record = Record::Aborted {
        transaction,
        reason: reason.clone(),
    };
    let mut effects = BranchEffects::from([BranchEffect::RecordUnforced(record)]);
    effects.extend(then);
    (Phase::Finished(Finish::Aborted { reason }), effects)
}

/// Emits the effects `then`, followed by a request to the resource manager to release its locks.
fn release_locks(redo: Bytes, reason: impl Into<Reason>, mut then: BranchEffects) -> Transition {
    then.push(BranchEffect::Abort { redo: redo.clone() });
    let reason = reason.into();
    (Phase::Aborting { redo, reason }, then)
}

fn prepare(transaction: TransactionId, phase: Phase, request: PrepareRequest, now: Timestamp) -> Transition {
    // Another request under the same id is refused, and the first one is unaffected (R12).
    let other_request = |phase| {
        (
            phase,
            BranchEffects::from([BranchEffect::Answer(no(OTHER_REQUEST))]),
        )
    };
    let same = |hash: &RequestHash| *hash == request.request_hash;
    let answer = |phase, vote| (phase, BranchEffects::from([BranchEffect::Answer(vote)]));
    match phase {
        Phase::Unknown if now >= request.deadline => finish_aborted(
            transaction,
            TOO_LATE,
            BranchEffects::from([BranchEffect::Vote(no(TOO_LATE))]),
        ),
        Phase::Unknown => match request.operation.clone() {
            Some(operation) => (
                Phase::Preparing(request),
                BranchEffects::from([BranchEffect::Prepare(operation)]),
            ),
            // A Prepare without an operation reaches an unknown branch if a new leader requests the vote
            // again, or if a crash has lost joined work. The tombstone keeps a delayed original Prepare from
            // taking locks (R4, R6).
            None => finish_aborted(
                transaction,
                NEVER_SAW,
                BranchEffects::from([BranchEffect::Vote(no(NEVER_SAW))]),
            ),
        },
        // A Prepare is for a request other than the joined work if it has an operation, or if its hash is not
        // the hash of its member list.
        Phase::Joining { .. } | Phase::Joined { .. } if !join::is_for_joined_work(&request) => {
            other_request(phase)
        }
        Phase::Joining { done, .. } => join::prepare_unfinished(done),
        Phase::Joined { work, receipt, .. } => join::prepare(transaction, work, receipt, request, now),
        Phase::Preparing(first) if same(&first.request_hash) => {
            ignore(Phase::Preparing(first), IgnoreReason::AlreadyPreparing)
        }
        Phase::Promising(first) if same(&first.request_hash) => {
            ignore(Phase::Promising(first), IgnoreReason::AlreadyPreparing)
        }
        Phase::Prepared(first) if same(&first.request_hash) => {
            let vote = first.vote();
            answer(Phase::Prepared(first), vote)
        }
        Phase::Committing(first) if same(&first.request_hash) => {
            let vote = first.vote();
            answer(Phase::Committing(first), vote)
        }
        // The commit is recorded with the result, so this Yes comes too late to count.
        Phase::Recording { request_hash } if same(&request_hash) => {
            answer(Phase::Recording { request_hash }, Vote::Yes)
        }
        Phase::Finished(Finish::Committed { request_hash }) if same(&request_hash) => {
            answer(Phase::Finished(Finish::Committed { request_hash }), Vote::Yes)
        }
        Phase::Finished(Finish::ReadOnly { request_hash }) if same(&request_hash) => {
            answer(Phase::Finished(Finish::ReadOnly { request_hash }), Vote::ReadOnly)
        }
        // An abort applies to every request under the id.
        Phase::Cancelling => answer(Phase::Cancelling, no(ABORTED)),
        Phase::Interrupted { done, reason } => {
            let vote = no(reason.clone());
            answer(Phase::Interrupted { done, reason }, vote)
        }
        Phase::Aborting { redo, reason } => {
            let vote = no(reason.clone());
            answer(Phase::Aborting { redo, reason }, vote)
        }
        Phase::Finished(Finish::Aborted { reason }) => {
            let vote = no(reason.clone());
            answer(Phase::Finished(Finish::Aborted { reason }), vote)
        }
        Phase::Preparing(_)
        | Phase::Promising(_)
        | Phase::Prepared(_)
        | Phase::Committing(_)
        | Phase::Recording { .. }
        | Phase::Finished(Finish::Committed { .. } | Finish::ReadOnly { .. }) => other_request(phase),
    }
}

/// Records the promise. The vote is sent once the record is durable (R3).
fn promise(transaction: TransactionId, prepared: Prepared) -> Transition {
    let mut recorded = prepared.clone();
    if mutants::is_on(Mutant::M46) {
        recorded.result = None;
    }
    let record = BranchEffect::Record(Record::Prepared(transaction, recorded));
    (Phase::Promising(prepared), BranchEffects::from([record]))
}

/// The vote if the shared journal already has a promise or commit under this id: `yes` only if that record is
/// for the same request (R12).
fn shared_yes(request: &PrepareRequest, found: RequestHash, yes: Vote) -> Vote {
    match request.request_hash == found {
        true => yes,
        false => no(OTHER_REQUEST),
    }
}

fn handle_resolution(
    transaction: TransactionId,
    phase: Phase,
    resolution: Resolution,
    now: Timestamp,
) -> Transition {
    match (phase, resolution) {
        (
            Phase::Joining {
                request,
                done,
                receipt,
            },
            resolution,
        ) => join::handle_resolution(transaction, *request, (done, receipt), resolution, now),
        (Phase::Interrupted { done, reason }, resolution) => {
            join::handle_interrupted_resolution(transaction, done, reason, resolution)
        }
        (Phase::Preparing(request), Resolution::Yes { redo, result }) => {
            if now >= request.deadline {
                // No Yes was sent, so the branch may still abort, which is cheaper than keeping the locks
                // until the decision.
                return release_locks(
                    redo,
                    TOO_LATE,
                    BranchEffects::from([BranchEffect::Vote(no(TOO_LATE))]),
                );
            }
            match Output::check_size(result.as_ref().map_or(0, |result| result.as_bytes().len())) {
                Ok(()) => promise(transaction, request.into_promise(redo, result, now)),
                Err(reason) => release_locks(
                    redo,
                    reason.clone(),
                    BranchEffects::from([BranchEffect::Vote(no(reason))]),
                ),
            }
        }
        (Phase::Preparing(request), Resolution::ReadOnly) => {
            let finish = Finish::ReadOnly {
                request_hash: request.request_hash,
            };
            (
                Phase::Finished(finish),
                BranchEffects::from([BranchEffect::Vote(Vote::ReadOnly)]),
            )
        }
        (Phase::Preparing(_), Resolution::No { reason }) => {
            let vote = BranchEffect::Vote(no(reason.clone()));
            finish_aborted(transaction, reason, BranchEffects::from([vote]))
        }
        (Phase::Preparing(_), Resolution::NoWithLocks { reason, redo }) => release_locks(
            redo,
            reason.clone(),
            BranchEffects::from([BranchEffect::Vote(no(reason.clone()))]),
        ),
        (Phase::Preparing(request), Resolution::Promised(promise)) => {
            let vote = shared_yes(&request, promise.prepared.request_hash, promise.prepared.vote());
            (
                Phase::Prepared(promise.prepared),
                BranchEffects::from([BranchEffect::Vote(vote)]),
            )
        }
        (Phase::Preparing(request), Resolution::Committed { request_hash }) => {
            let vote = shared_yes(&request, request_hash, Vote::Yes);
            let finish = Finish::Committed { request_hash };
            (
                Phase::Finished(finish),
                BranchEffects::from([BranchEffect::Vote(vote)]),
            )
        }
        // Only the decision may release a promise, and the Abort that cancelled this branch is that decision.
        (Phase::Cancelling, Resolution::Promised(promise)) => {
            release_locks(promise.prepared.redo, ABORTED, BranchEffects::new())
        }
        (Phase::Cancelling, Resolution::Committed { request_hash }) => refuse(
            Phase::Finished(Finish::Committed { request_hash }),
            Violation::AbortOfCommitted,
        ),
        // The locks must be released before the Abort is acknowledged.
        (Phase::Cancelling, Resolution::Yes { redo, .. } | Resolution::NoWithLocks { redo, .. }) => {
            release_locks(redo, ABORTED, BranchEffects::new())
        }
        (Phase::Cancelling, Resolution::ReadOnly | Resolution::No { .. }) => finish_aborted(
            transaction,
            ABORTED,
            BranchEffects::from([BranchEffect::Acknowledge]),
        ),
        (
            phase @ (Phase::Unknown
            | Phase::Joined { .. }
            | Phase::Promising(_)
            | Phase::Prepared(_)
            | Phase::Committing(_)
            | Phase::Aborting { .. }
            | Phase::Recording { .. }
            | Phase::Finished(_)),
            Resolution::Yes { .. }
            | Resolution::ReadOnly
            | Resolution::No { .. }
            | Resolution::NoWithLocks { .. }
            | Resolution::Promised(_)
            | Resolution::Committed { .. },
        ) => ignore(phase, IgnoreReason::LateCompletion),
    }
}

fn handle_recorded(phase: Phase) -> Transition {
    match phase {
        // The promise is durable, so the vote may be sent (R3).
        Phase::Promising(prepared) => {
            let vote = BranchEffect::Vote(prepared.vote());
            (Phase::Prepared(prepared), BranchEffects::from([vote]))
        }
        Phase::Recording { request_hash } => (
            Phase::Finished(Finish::Committed { request_hash }),
            BranchEffects::from([BranchEffect::Acknowledge]),
        ),
        // `Recorded` arrives late if an Abort arrived before the promise was durable. That Abort has already
        // answered the pending Prepares with No.
        phase @ (Phase::Unknown
        | Phase::Joining { .. }
        | Phase::Joined { .. }
        | Phase::Interrupted { .. }
        | Phase::Preparing(_)
        | Phase::Cancelling
        | Phase::Prepared(_)
        | Phase::Committing(_)
        | Phase::Aborting { .. }
        | Phase::Finished(_)) => ignore(phase, IgnoreReason::LateCompletion),
    }
}

fn commit(phase: Phase, request_hash: RequestHash) -> Transition {
    let ignores_hash = mutants::is_on(Mutant::M15);
    match phase {
        Phase::Prepared(prepared) if prepared.request_hash == request_hash || ignores_hash => {
            let effects = BranchEffects::from([BranchEffect::Commit {
                redo: prepared.redo.clone(),
            }]);
            (Phase::Committing(prepared), effects)
        }
        Phase::Committing(prepared) if prepared.request_hash == request_hash => {
            ignore(Phase::Committing(prepared), IgnoreReason::AlreadyApplying)
        }
        Phase::Recording { request_hash: ours } if ours == request_hash => ignore(
            Phase::Recording { request_hash: ours },
            IgnoreReason::AlreadyApplying,
        ),
        Phase::Finished(Finish::Committed { request_hash: ours }) if ours == request_hash => (
            Phase::Finished(Finish::Committed { request_hash: ours }),
            BranchEffects::from([BranchEffect::Acknowledge]),
        ),
        Phase::Finished(Finish::ReadOnly { request_hash: ours }) if ours == request_hash => (
            Phase::Finished(Finish::ReadOnly { request_hash: ours }),
            BranchEffects::from([BranchEffect::Acknowledge]),
        ),
        Phase::Cancelling
        | Phase::Interrupted { .. }
        | Phase::Aborting { .. }
        | Phase::Finished(Finish::Aborted { .. }) => refuse(phase, Violation::CommitOfAborted),
        // A Commit implies a promise that this branch has not made (R9).
        Phase::Unknown
        | Phase::Joining { .. }
        | Phase::Joined { .. }
        | Phase::Preparing(_)
        | Phase::Promising(_) => refuse(phase, Violation::CommitOfUnprepared),
        Phase::Prepared(_)
        | Phase::Committing(_)
        | Phase::Recording { .. }
        | Phase::Finished(Finish::Committed { .. } | Finish::ReadOnly { .. }) => {
            refuse(phase, Violation::CommitOfAnotherRequest)
        }
    }
}

fn abort(transaction: TransactionId, phase: Phase) -> Transition {
    match phase {
        // The Abort overtook the Prepare. The tombstone makes the branch vote No when that Prepare arrives
        // (R4).
        Phase::Unknown => finish_aborted(
            transaction,
            ABORTED,
            BranchEffects::from([BranchEffect::Acknowledge]),
        ),
        // Pending Prepares get a No immediately; the Abort is acknowledged once the resource manager has
        // released its locks.
        Phase::Preparing(_) => (
            Phase::Cancelling,
            BranchEffects::from([BranchEffect::Vote(no(ABORTED))]),
        ),
        Phase::Promising(prepared) => {
            let vote = BranchEffect::Vote(no(ABORTED));
            release_locks(prepared.redo, ABORTED, BranchEffects::from([vote]))
        }
        Phase::Prepared(prepared) => release_locks(prepared.redo, ABORTED, BranchEffects::new()),
        Phase::Joining { done, .. } => join::abort_unfinished(done),
        Phase::Joined { work, .. } => join::abort(transaction, work),
        Phase::Cancelling | Phase::Interrupted { .. } | Phase::Aborting { .. } => {
            ignore(phase, IgnoreReason::AlreadyApplying)
        }
        Phase::Finished(Finish::Aborted { .. } | Finish::ReadOnly { .. }) => {
            (phase, BranchEffects::from([BranchEffect::Acknowledge]))
        }
        Phase::Committing(_) | Phase::Recording { .. } | Phase::Finished(Finish::Committed { .. }) => {
            refuse(phase, Violation::AbortOfCommitted)
        }
    }
}

/// The answer to an inquiry counts only while the branch is in doubt. After the branch has acknowledged the
/// decision, the cluster may forget the transaction and answer a delayed inquiry with Abort, as if the branch
/// had never promised (R7).
fn handle_inquiry_answer(
    transaction: TransactionId,
    phase: Phase,
    request_hash: RequestHash,
    decision: &Decision,
) -> Transition {
    match (phase, decision) {
        (Phase::Prepared(prepared), decision) if prepared.request_hash == request_hash => {
            let phase = Phase::Prepared(prepared);
            match decision {
                Decision::Commit => commit(phase, request_hash),
                Decision::Abort(_) => abort(transaction, phase),
            }
        }
        (phase, Decision::Commit | Decision::Abort(_)) => ignore(phase, IgnoreReason::LateAnswer),
    }
}

fn handle_applied(transaction: TransactionId, phase: Phase) -> Transition {
    match phase {
        Phase::Committing(prepared) => {
            let request_hash = prepared.request_hash;
            let record = Record::Committed {
                transaction,
                request_hash,
            };
            (
                Phase::Recording { request_hash },
                BranchEffects::from([BranchEffect::Record(record)]),
            )
        }
        Phase::Aborting { reason, .. } => finish_aborted(
            transaction,
            reason,
            BranchEffects::from([BranchEffect::Acknowledge]),
        ),
        phase @ (Phase::Unknown
        | Phase::Joining { .. }
        | Phase::Joined { .. }
        | Phase::Interrupted { .. }
        | Phase::Preparing(_)
        | Phase::Cancelling
        | Phase::Promising(_)
        | Phase::Prepared(_)
        | Phase::Recording { .. }
        | Phase::Finished(_)) => ignore(phase, IgnoreReason::LateCompletion),
    }
}

fn handle_timer(transaction: TransactionId, phase: Phase) -> Transition {
    match phase {
        Phase::Prepared(_) if mutants::is_on(Mutant::M18) => abort(transaction, phase),
        // After a Yes a timeout leads to an inquiry, never to an abort (R3, R5).
        Phase::Prepared(prepared) => (
            Phase::Prepared(prepared),
            BranchEffects::from([BranchEffect::Inquire]),
        ),
        phase @ (Phase::Unknown
        | Phase::Joining { .. }
        | Phase::Joined { .. }
        | Phase::Interrupted { .. }
        | Phase::Preparing(_)
        | Phase::Cancelling
        | Phase::Promising(_)
        | Phase::Committing(_)
        | Phase::Aborting { .. }
        | Phase::Recording { .. }
        | Phase::Finished(_)) => ignore(phase, IgnoreReason::LateTimer),
    }
}
