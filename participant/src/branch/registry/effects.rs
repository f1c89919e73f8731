//! Passes the effects of a branch's state machine to the journal, the resource manager and the callers.

use std::sync::Arc;

use tokio::time::Instant;
use unanimo_core::participant::{CommitCall, WithheldVote, vote_witness};
use unanimo_core::table::Witness;
use unanimo_core::{
    BranchEffect, BranchEffects, BranchInput, JoinAnswer, Operation, ParticipantId, PrepareRequest, Record,
    Timestamp, TransactionId, Violation, Vote,
};
use unanimo_proto::PrepareVote;

use super::Branches;
use crate::branch::Dependencies;
use crate::branch::entry::{Acknowledgement, Entry, Requester, ResourceCall};
use crate::branch::in_doubt::BranchesInDoubt;
use crate::error::Refusal;
use crate::journal::BranchJournal;
use crate::resource_manager::{CallScope, LockWaits, PendingCommit, PendingSync};
use crate::statistics::Counters;
use crate::{Bytes, Durable, StopReason};

pub(super) struct EffectRunner {
    journal: Arc<dyn BranchJournal>,
    pending_sync: Arc<PendingSync>,
    lock_waits: Arc<LockWaits>,
    in_doubt: Arc<BranchesInDoubt>,
    participant: ParticipantId,
    counters: Arc<Counters>,
}

impl EffectRunner {
    pub(super) fn new(dependencies: &Dependencies) -> Self {
        Self {
            journal: Arc::clone(&dependencies.journal),
            pending_sync: Arc::clone(&dependencies.pending_sync),
            lock_waits: Arc::clone(&dependencies.lock_waits),
            in_doubt: Arc::clone(&dependencies.in_doubt),
            participant: dependencies.options.name.clone(),
            counters: Arc::clone(&dependencies.counters),
        }
    }

    /// Executes the effects of one input in order. After an error the remaining effects must not happen
    /// (R10).
    pub(super) fn execute(
        &self,
        branches: &Arc<Branches>,
        entry: &mut Entry,
        effects: BranchEffects,
        mut requester: Requester,
        now: Timestamp,
    ) -> Result<(), StopReason> {
        let tx = entry.branch.transaction();
        for effect in effects {
            let written = match &effect {
                BranchEffect::Record(record) => self.record(entry, record),
                BranchEffect::RecordUnforced(record) => self.journal.append_tombstone(record),
                _ => Ok(()),
            };
            if let Err(reason) = written {
                // The caller gets the stop reason, like every other waiter.
                entry.add_waiter(requester);
                return Err(reason);
            }
            match effect {
                BranchEffect::Prepare(operation) => {
                    entry.next_call = Some(self.prepare_call(entry, operation, now))
                }
                BranchEffect::Join(operation) => {
                    entry.next_call = Some(self.join_call(entry, operation, now))
                }
                BranchEffect::Extend { redo, operation } => {
                    entry.next_call = Some(self.extend_call(entry, redo, operation, now))
                }
                BranchEffect::RequestVote { redo } => entry.next_call = Some(self.vote_call(entry, redo)),
                BranchEffect::AnswerPendingJoin(answer) => {
                    self.count_join(&answer);
                    if let Some(waiter) = entry.joiner.take() {
                        let _ = waiter.send(Ok(answer));
                    }
                }
                BranchEffect::AnswerJoin(answer) => {
                    self.count_join(&answer);
                    requester = requester.answer_join(answer);
                }
                BranchEffect::Commit { redo } => entry.next_call = Some(self.commit_call(branches, tx, redo)),
                BranchEffect::Abort { redo } => entry.next_call = Some(self.abort_call(entry, redo)),
                BranchEffect::Record(_) | BranchEffect::RecordUnforced(_) => {}
                BranchEffect::Vote(vote) => requester = self.answer_votes(entry, vote, requester),
                BranchEffect::Answer(vote) => {
                    self.counters.duplicates.increment();
                    requester = requester.answer_vote(self.answer(entry, vote));
                }
                BranchEffect::Acknowledge => {
                    let acknowledgement = Acknowledgement {
                        synced_at: entry.synced_at,
                    };
                    requester = requester.answer_acknowledged(acknowledgement);
                    for waiter in entry.acknowledgements.drain(..) {
                        waiter.reply(Ok(acknowledgement));
                    }
                }
                BranchEffect::Inquire => self.in_doubt.queue_inquiry(entry.inquiry()),
                BranchEffect::Refuse(violation) => {
                    self.raise_alarm(tx, &violation);
                    requester.refuse(Refusal::Violation(violation));
                    requester = Requester::Internal;
                }
                BranchEffect::Ignored(why) => {
                    self.counters.duplicates.increment();
                    tracing::debug!(transaction = %tx, participant = %self.participant, ?why, "branch input ignored");
                }
            }
        }
        entry.add_waiter(requester);
        entry.send_notices();
        if entry.branch.is_finished() {
            entry.call = None;
        }
        Ok(())
    }

    /// The call that runs the operation of a one-shot transaction, and votes.
    fn prepare_call(&self, entry: &Entry, operation: Operation, now: Timestamp) -> ResourceCall {
        let (tx, journal) = (entry.branch.transaction(), Arc::clone(&self.journal));
        let request = vote_request(entry);
        self.operation_call(entry, now, async move {
            let resolution = journal.prepare(tx, operation, request).await?;
            Some(BranchInput::Resolved(resolution))
        })
    }

    fn join_call(&self, entry: &Entry, operation: Operation, now: Timestamp) -> ResourceCall {
        let (tx, journal) = (entry.branch.transaction(), Arc::clone(&self.journal));
        self.operation_call(entry, now, async move {
            let resolution = journal.join(tx, operation).await?;
            Some(BranchInput::Resolved(resolution))
        })
    }

    fn extend_call(&self, entry: &Entry, redo: Bytes, operation: Operation, now: Timestamp) -> ResourceCall {
        let (tx, journal) = (entry.branch.transaction(), Arc::clone(&self.journal));
        self.operation_call(entry, now, async move {
            let resolution = journal.extend(tx, redo, operation).await?;
            Some(BranchInput::Resolved(resolution))
        })
    }

    /// The call that runs an operation, with its branch in scope.
    fn operation_call(
        &self,
        entry: &Entry,
        now: Timestamp,
        call: impl Future<Output = Option<BranchInput>> + Send + 'static,
    ) -> ResourceCall {
        let voting_deadline = entry.branch.voting_on().map(|request| request.deadline);
        let deadline = voting_deadline.or(entry.branch.join_deadline());
        let scope = CallScope {
            transaction: entry.branch.transaction(),
            deadline: deadline.and_then(|deadline| Instant::now().checked_add(deadline.since(now))),
            is_interactive: voting_deadline.is_none(),
            lock_waits: Arc::clone(&self.lock_waits),
        };
        Box::pin(scope.enter(call))
    }

    /// The call that votes on the joined work of an interactive transaction.
    fn vote_call(&self, entry: &Entry, redo: Bytes) -> ResourceCall {
        let (tx, journal) = (entry.branch.transaction(), Arc::clone(&self.journal));
        let request = vote_request(entry);
        Box::pin(async move {
            let resolution = journal.vote(tx, redo, request).await?;
            Some(BranchInput::Resolved(resolution))
        })
    }

    fn abort_call(&self, entry: &Entry, redo: Bytes) -> ResourceCall {
        let (tx, journal) = (entry.branch.transaction(), Arc::clone(&self.journal));
        let redo = entry.classify_redo(redo);
        Box::pin(async move {
            journal.abort(tx, redo).await?;
            Some(BranchInput::Applied)
        })
    }

    /// The call that commits a branch. If the commit needs a `sync`, the branch gets its next input from the
    /// syncer.
    pub(super) fn commit_call(
        &self,
        branches: &Arc<Branches>,
        transaction: TransactionId,
        redo: Bytes,
    ) -> ResourceCall {
        let branches = Arc::clone(branches);
        let (journal, pending_sync) = (Arc::clone(&self.journal), Arc::clone(&self.pending_sync));
        Box::pin(async move {
            let generation = journal.start().generation;
            match journal.commit(transaction, redo).await? {
                Durable::Already => Some(BranchInput::Applied),
                Durable::AfterSync => {
                    branches.note_commit_call(transaction, CommitCall::Returned);
                    pending_sync.add(PendingCommit {
                        transaction,
                        generation,
                    });
                    None
                }
            }
        })
    }

    fn count_join(&self, answer: &JoinAnswer) {
        match answer {
            JoinAnswer::Joined => self.counters.joined.increment(),
            JoinAnswer::Refused { .. } | JoinAnswer::Busy | JoinAnswer::Repeated => {
                self.counters.joins_refused.increment()
            }
        }
    }

    fn record(&self, entry: &mut Entry, record: &Record) -> Result<(), StopReason> {
        let written_at = self.journal.append(entry.branch.transaction(), record)?;
        if matches!(record, Record::Prepared(..)) {
            entry.promised_at = Some(written_at);
        }
        Ok(())
    }

    fn answer_votes(&self, entry: &mut Entry, vote: Vote, requester: Requester) -> Requester {
        let answer = self.answer(entry, vote);
        if let Ok(PrepareVote { vote, .. }) = &answer {
            let tx = entry.branch.transaction();
            tracing::debug!(transaction = %tx, participant = %self.participant, %vote, "voted");
            match vote {
                Vote::Yes | Vote::YesWith(_) => self.counters.voted_yes.increment(),
                Vote::ReadOnly => self.counters.voted_read_only.increment(),
                Vote::No { .. } => self.counters.voted_no.increment(),
            }
        }
        for waiter in entry.votes.drain(..) {
            waiter.reply(answer.clone());
        }
        requester.answer_vote(answer)
    }

    fn answer(&self, entry: &Entry, vote: Vote) -> Result<PrepareVote, Refusal> {
        match self.journal.check_vote(&entry.branch, &vote, entry.promised_to) {
            Ok(()) => {}
            Err(WithheldVote::Closed) => {
                self.counters.expired.increment();
                return Err(Refusal::Expired);
            }
            // When the coordinator retries, the lookup for that message queries the other processes.
            Err(WithheldVote::Inherited) => return Err(Refusal::ClusterReplaced),
        }
        let start = self.journal.start();
        let promised_at = entry.promised_at.unwrap_or(start);
        let start = Witness {
            generation: promised_at.generation,
            ..start
        };
        let witness = vote_witness(&vote, Some(promised_at.position), start);
        // After a No, any promise of the branch belongs to another request (R12).
        let promise = entry.branch.promise_state().filter(|_| vote.is_yes());
        Ok(PrepareVote {
            vote,
            witness,
            promise,
            holder: None,
        })
    }

    fn raise_alarm(&self, transaction: TransactionId, violation: &Violation) {
        self.counters.violations.increment();
        tracing::error!(
            %transaction, participant = %self.participant, %violation,
            "message refused: it violates the protocol. After the loss of a cluster, a refused Commit is harmless if this participant only \
             read; see docs/operations/runbook.md, \"Alarms\""
        );
    }
}

/// The Prepare for which a branch has requested a vote.
fn vote_request(entry: &Entry) -> PrepareRequest {
    let Some(request) = entry.branch.voting_on() else {
        unreachable!("only a preparing branch requests a vote");
    };
    request.clone()
}
