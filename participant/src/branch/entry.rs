//! Bookkeeping around the state machine of a branch: waiting callers with their timeouts, and the running
//! call.

use std::time::Duration;

use futures::future::BoxFuture;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use unanimo_core::participant::{CommitCall, is_notice_due};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Branch, BranchInput, BranchPhase, JoinAnswer, Record, Timestamp};
use unanimo_proto::{Inquiry, PrepareVote};

use crate::error::Refusal;
use crate::journal::{BranchRedo, PendingDecision};
use crate::{Bytes, StopReason, StuckCall};

/// A call of the resource manager. It returns the branch's next input, or none if the participant stops, a
/// commit awaits its sync, or an operator has settled the branch.
pub(super) type ResourceCall = BoxFuture<'static, Option<BranchInput>>;

/// A branch in memory, with the callers that wait for it.
pub(crate) struct Entry {
    pub(crate) branch: Branch,
    /// Generation and position of its Prepared record, if this process knows them.
    pub(crate) promised_at: Option<Witness>,
    /// With a shared journal: the only cluster whose decision for this promise another process may be
    /// applying.
    pub(crate) promised_to: Option<ClusterIdentity>,
    /// The sync of the shared journal that covers its commit, if this process has performed that sync.
    pub(crate) synced_at: Option<Witness>,
    /// The progress of the resource manager's `commit`.
    pub(crate) commit_call: CommitCall,
    /// Whether the branch table has the branch, so that the entry can be evicted.
    pub(crate) is_stored: bool,
    pub(crate) votes: Waiters<PrepareVote>,
    pub(crate) acknowledgements: Waiters<Acknowledgement>,
    /// The caller of the running operation.
    pub(crate) joiner: Option<oneshot::Sender<Result<JoinAnswer, Refusal>>>,
    /// A call of the resource manager that starts once the shard's lock is free.
    pub(crate) next_call: Option<ResourceCall>,
    /// The latest call of the resource manager that got its own task. The task may have ended.
    pub(crate) call: Option<CallTask>,
    /// Timer that aborts the work of an interactive transaction at its deadline. Dropped as soon as the
    /// branch has no joined work.
    pub(crate) timer: Option<AbortOnDropHandle<()>>,
}

/// The answer of a branch that has applied a decision.
#[derive(Clone, Copy, Default)]
pub(crate) struct Acknowledgement {
    /// The witness of a commit in a shared journal. The journal's current position cannot replace it, because
    /// a later generation may lack the commit.
    pub(crate) synced_at: Option<Witness>,
}

/// A call of the resource manager that continues in its own task.
pub(crate) struct CallTask {
    pub(super) task: JoinHandle<()>,
    pub(super) begun: Instant,
}

impl Entry {
    pub(crate) fn new(branch: Branch, is_stored: bool) -> Self {
        Self {
            branch,
            promised_at: None,
            promised_to: None,
            synced_at: None,
            commit_call: CommitCall::Pending,
            is_stored,
            votes: Waiters::new(),
            acknowledgements: Waiters::new(),
            joiner: None,
            next_call: None,
            call: None,
            timer: None,
        }
    }

    /// Whether the entry can be removed from memory without losing state.
    pub(crate) fn is_evictable(&self) -> bool {
        match self.branch.phase() {
            BranchPhase::Unknown => true,
            BranchPhase::Finished(_) => self.is_stored,
            BranchPhase::Joining { .. }
            | BranchPhase::Joined { .. }
            | BranchPhase::Interrupted { .. }
            | BranchPhase::Preparing(_)
            | BranchPhase::Cancelling
            | BranchPhase::Promising(_)
            | BranchPhase::Prepared(_)
            | BranchPhase::Committing(_)
            | BranchPhase::Aborting { .. }
            | BranchPhase::Recording { .. } => false,
        }
    }

    /// The elapsed time of the running call of the resource manager. Zero if no call runs in its own task.
    pub(super) fn call_duration(&self) -> Duration {
        let running = self.call.as_ref().filter(|call| !call.task.is_finished());
        running.map_or(Duration::ZERO, |call| call.begun.elapsed())
    }

    pub(crate) fn prepared_at(&self) -> Option<Timestamp> {
        self.branch.in_doubt().map(|promise| promise.prepared_at)
    }

    /// Says whether this redo belongs to the branch's promise, or to work before the vote.
    pub(super) fn classify_redo(&self, redo: Bytes) -> BranchRedo {
        match self.promised_at {
            Some(_) => BranchRedo::Promise(redo),
            None => BranchRedo::Work(redo),
        }
    }

    /// The pending decision, if there is one.
    pub(super) fn pending_decision(&self) -> Option<PendingDecision> {
        let transaction = self.branch.transaction();
        match self.branch.phase() {
            BranchPhase::Committing(prepared) => Some(PendingDecision {
                call: StuckCall::Commit,
                redo: self.classify_redo(prepared.redo.clone()),
                end: Record::Committed {
                    transaction,
                    request_hash: prepared.request_hash,
                },
            }),
            BranchPhase::Aborting { redo, reason } => Some(PendingDecision {
                call: StuckCall::Abort,
                redo: self.classify_redo(redo.clone()),
                end: Record::Aborted {
                    transaction,
                    reason: reason.clone(),
                },
            }),
            BranchPhase::Unknown
            | BranchPhase::Joining { .. }
            | BranchPhase::Joined { .. }
            | BranchPhase::Interrupted { .. }
            | BranchPhase::Preparing(_)
            | BranchPhase::Cancelling
            | BranchPhase::Promising(_)
            | BranchPhase::Prepared(_)
            | BranchPhase::Recording { .. }
            | BranchPhase::Finished(_) => None,
        }
    }

    /// The inquiry of a branch in doubt.
    pub(crate) fn inquiry(&self) -> Inquiry {
        let Some(promise) = self.branch.in_doubt() else {
            unreachable!(
                "inquiry for a branch that is not in doubt: phase {:?}",
                self.branch.phase()
            );
        };
        Inquiry {
            transaction: self.branch.transaction(),
            request_hash: promise.request_hash,
            members: promise.members.clone(),
        }
    }

    /// Number of callers that wait for the same answer as `requester`. Drops callers that have disconnected.
    pub(crate) fn count_waiters(&mut self, requester: &Requester) -> usize {
        match requester {
            Requester::Vote(_) => drop_abandoned(&mut self.votes),
            Requester::Acknowledgement(_) => drop_abandoned(&mut self.acknowledgements),
            Requester::Join(_) | Requester::Internal => 0,
        }
    }

    /// Tells the callers that wait for an acknowledgement if the commit is applied.
    pub(super) fn send_notices(&mut self) {
        if is_notice_due(&self.branch, self.commit_call) {
            for waiter in &mut self.acknowledgements {
                waiter.handle.notify_applied();
            }
        }
    }

    /// Refuses all callers that wait for an acknowledgement: the branch waits for an operator.
    pub(crate) fn refuse_acknowledgements(&mut self) {
        for waiter in self.acknowledgements.drain(..) {
            waiter.reply(Err(Refusal::SetAside));
        }
    }

    /// Refuses callers whose timeout has passed. True if other callers still wait.
    pub(crate) fn expire_waiters(&mut self, now: Instant) -> bool {
        expire_waiters(&mut self.votes, now);
        expire_waiters(&mut self.acknowledgements, now);
        !(self.votes.is_empty() && self.acknowledgements.is_empty())
    }

    /// Refuses all callers and cancels the running call: the participant has stopped.
    pub(crate) fn cancel(&mut self, reason: &StopReason) {
        let stopped = || Refusal::Stopped(reason.clone());
        for waiter in self.votes.drain(..) {
            waiter.reply(Err(stopped()));
        }
        for waiter in self.acknowledgements.drain(..) {
            waiter.reply(Err(stopped()));
        }
        self.joiner = None;
        // Cancelling the call has the effect of a crash: recovery restores the branch at the next start.
        if let Some(call) = self.call.take() {
            call.task.abort();
        }
    }

    /// Adds a caller that has no answer yet.
    pub(crate) fn add_waiter(&mut self, requester: Requester) {
        match requester {
            Requester::Vote(waiter) => self.votes.push(waiter),
            Requester::Acknowledgement(waiter) => self.acknowledgements.push(waiter),
            // At most one caller waits: the branch refuses an operation while another one runs.
            Requester::Join(waiter) => self.joiner = Some(waiter),
            Requester::Internal => {}
        }
    }
}

fn drop_abandoned<A>(waiters: &mut Waiters<A>) -> usize {
    waiters.retain(|waiter| !waiter.handle.is_abandoned());
    waiters.len()
}

fn expire_waiters<A>(waiters: &mut Waiters<A>, now: Instant) {
    if waiters.iter().all(|waiter| waiter.until > now) {
        return;
    }
    for waiter in std::mem::take(waiters) {
        match waiter.until > now {
            true => waiters.push(waiter),
            false => waiter.reply(Err(Refusal::StillPending)),
        }
    }
}

/// Callers that wait for the same answer. Almost always a single caller.
pub(crate) type Waiters<A> = SmallVec<Waiter<A>, 1>;

/// A caller that waits for the answer of a branch, with its timeout.
pub(crate) struct Waiter<A> {
    pub(crate) handle: Box<dyn ReplyHandle<A>>,
    pub(crate) until: Instant,
}

/// The handle through which a branch sends its answer to a caller.
pub(crate) trait ReplyHandle<A>: Send {
    /// Sends the answer. It runs under the lock of a shard, so it must neither block nor step a branch.
    fn reply(self: Box<Self>, answer: Result<A, Refusal>);
    /// Reports that the commit is applied, once, if the caller has asked for that. Like `reply`, it runs
    /// under the lock of a shard.
    fn notify_applied(&mut self) {}
    /// Whether the caller has disconnected.
    fn is_abandoned(&self) -> bool;
}

impl<A: Send> ReplyHandle<A> for oneshot::Sender<Result<A, Refusal>> {
    fn reply(self: Box<Self>, answer: Result<A, Refusal>) {
        // The send fails only if the caller has disconnected and needs no answer.
        let _ = self.send(answer);
    }

    fn is_abandoned(&self) -> bool {
        self.is_closed()
    }
}

impl<A> Waiter<A> {
    pub(crate) fn reply(self, answer: Result<A, Refusal>) {
        self.handle.reply(answer);
    }
}

/// The sender of an input to a branch, with the handle for its answer. A caller's disconnect does not cancel
/// the input.
pub(crate) enum Requester {
    Vote(Waiter<PrepareVote>),
    Acknowledgement(Waiter<Acknowledgement>),
    Join(oneshot::Sender<Result<JoinAnswer, Refusal>>),
    Internal,
}

impl Requester {
    /// The caller's deadline. None for a join or an internal input.
    pub(super) fn waits_until(&self) -> Option<Instant> {
        match self {
            Self::Vote(waiter) => Some(waiter.until),
            Self::Acknowledgement(waiter) => Some(waiter.until),
            Self::Join(_) | Self::Internal => None,
        }
    }

    pub(crate) fn refuse(self, refused: Refusal) {
        match self {
            Self::Vote(waiter) => waiter.reply(Err(refused)),
            Self::Acknowledgement(waiter) => waiter.reply(Err(refused)),
            Self::Join(waiter) => _ = waiter.send(Err(refused)),
            Self::Internal => {}
        }
    }

    /// Answers a caller that waits for a vote, and returns `Internal`. Returns any other requester unchanged.
    pub(crate) fn answer_vote(self, answer: Result<PrepareVote, Refusal>) -> Self {
        match self {
            Self::Vote(waiter) => {
                waiter.reply(answer);
                Self::Internal
            }
            Self::Acknowledgement(_) | Self::Join(_) | Self::Internal => self,
        }
    }

    pub(crate) fn answer_acknowledged(self, acknowledgement: Acknowledgement) -> Self {
        match self {
            Self::Acknowledgement(waiter) => {
                waiter.reply(Ok(acknowledgement));
                Self::Internal
            }
            Self::Vote(_) | Self::Join(_) | Self::Internal => self,
        }
    }

    pub(crate) fn answer_join(self, answer: JoinAnswer) -> Self {
        match self {
            Self::Join(waiter) => {
                let _ = waiter.send(Ok(answer));
                Self::Internal
            }
            Self::Vote(_) | Self::Acknowledgement(_) | Self::Internal => self,
        }
    }
}
