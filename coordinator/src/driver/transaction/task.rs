//! The task of one transaction: carries out the effects of its state machine, in order.

use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};
use unanimo_core::table::{Command, Proposal};
use unanimo_core::{
    AbortReason, Decision, ParticipantId, RequestHash, Timestamp, Transaction, TransactionEffect,
    TransactionInput, TransactionPhase,
};
use unanimo_trace::{Span, SpanKind};

use super::new_run::NewTransaction;
use crate::driver::DriverError;
use crate::driver::participant_calls::{CallOutcome, FanOut, MemberCall, Messages, OverdueVotes};
use crate::driver::state::DriverState;
use crate::driver::state::active_transactions::{
    ActiveTransaction, Inbox, TransactionProgress, TransactionResult,
};
use crate::driver::state::table::ProposalOutcome;
use crate::driver::transaction_usage::InFlightSlot;
use crate::metrics::{self, Alarm, IgnoredReply, Reply};

/// A vote is overdue after this time. The transaction's in-flight slot is then available to transactions of other members.
const VOTE_OVERDUE: Duration = Duration::from_secs(2);

/// Divisor of the linger: a decision lingers for the duration of its voting phase divided by this.
const LINGER_DIVISOR: u32 = 8;
/// Bounds of the linger. The minimum is the resolution of timers.
const LINGER: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_millis(5);

/// An input of a transaction's task.
enum TaskEvent {
    /// Calls to members have completed, or a vote is delayed.
    Outcomes,
    Input(TransactionInput),
    /// There are requests in the inbox.
    InboxRequests,
    /// Votes are missing after [`VOTE_OVERDUE`].
    VotesOverdue,
    /// The task ends without a decision, and the initiator gets this result.
    Undecided(TransactionResult),
}

/// Runs one transaction in one term of this leader.
pub(super) struct TransactionTask {
    shared: Arc<DriverState>,
    transaction: Transaction,
    term: u64,
    started: Instant,
    deadline: Instant,
    answer: watch::Sender<Option<TransactionResult>>,
    inbox: Arc<Inbox>,
    /// Held until there is an answer for the initiator.
    slot: Option<InFlightSlot>,
    /// Released with the slot.
    overdue_votes: OverdueVotes,
    fan_out: FanOut,
    /// When the votes arrived.
    voted_at: Vec<(ParticipantId, Instant)>,
    /// The proposal of the decision, while it is in flight.
    deciding: Option<BoxFuture<'static, TaskEvent>>,
    /// The proposal that records acknowledgements, while it is in flight.
    recording: Option<BoxFuture<'static, ()>>,
}

impl TransactionTask {
    /// For a transaction that starts with the voting phase.
    pub(super) fn voting(
        shared: Arc<DriverState>,
        transaction: Transaction,
        (term, new): (u64, &NewTransaction),
        slot: InFlightSlot,
    ) -> (Self, ActiveTransaction) {
        Self::new(
            shared,
            transaction,
            term,
            new.voting_timeout,
            new.request_hash,
            Some(slot),
        )
    }

    /// For a transaction whose recorded decision has to be delivered.
    pub(super) fn completing(
        shared: Arc<DriverState>,
        transaction: Transaction,
        term: u64,
        request_hash: RequestHash,
    ) -> (Self, ActiveTransaction) {
        Self::new(shared, transaction, term, Duration::ZERO, request_hash, None)
    }

    fn new(
        shared: Arc<DriverState>,
        transaction: Transaction,
        term: u64,
        voting_timeout: Duration,
        request_hash: RequestHash,
        slot: Option<InFlightSlot>,
    ) -> (Self, ActiveTransaction) {
        let known = transaction.decision().cloned().map(TransactionResult::Decided);
        let (answer, answered) = watch::channel(known);
        let inbox = Arc::new(Inbox::default());
        let started = Instant::now();
        let deadline = started + voting_timeout;
        let messages = Messages {
            transaction: transaction.id(),
            members: transaction.members().clone(),
            request_hash: transaction.request_hash(),
            deadline,
            epoch: term,
            watermark: None,
            // The parent span is the call that begins the transaction. A transaction that a new leader resumes has a trace of its own.
            span: Span::current().child(
                "transaction",
                SpanKind::Server,
                &[("transaction", &transaction.id())],
            ),
        };
        let task = Self {
            fan_out: FanOut::new(&shared.participants, messages),
            shared,
            transaction,
            term,
            started,
            deadline,
            answer,
            inbox: Arc::clone(&inbox),
            slot,
            overdue_votes: OverdueVotes::default(),
            voted_at: Vec::new(),
            deciding: None,
            recording: None,
        };
        let active = ActiveTransaction {
            request_hash,
            answer: answered,
            started,
            inbox,
        };
        (task, active)
    }

    /// Runs until every member has acknowledged, the remaining deliveries are left to the sweep, the decision is forgotten, or this node
    /// is no longer the leader.
    pub(super) async fn run(mut self, effects: Vec<TransactionEffect>) {
        self.fan_out.begin(&effects);
        let (mut leading, term) = (self.shared.ready.subscribe(), self.term);
        // These futures are created once instead of for each event, because they seldom complete.
        let mut deposed = pin!(leading.wait_for(|ready| *ready != Some(term)));
        let overdue = self.started + VOTE_OVERDUE;
        let mut voting_ends = pin!(sleep_until(self.deadline.min(overdue)));
        let inbox = Arc::clone(&self.inbox);
        let mut requested = pin!(inbox.received());
        self.carry_out(effects).await;
        while !matches!(self.transaction.phase(), TransactionPhase::Ended { .. }) {
            let is_preparing = self.is_preparing();
            // All arms are cancel safe: calls and proposals stay in `self`. The first two are polled first, because only they occur in
            // every transaction.
            let event = tokio::select! {
                biased;
                () = self.fan_out.ready() => TaskEvent::Outcomes,
                Some(event) = OptionFuture::from(self.deciding.as_mut()) => {
                    self.deciding = None;
                    event
                }
                () = &mut requested => {
                    requested.set(inbox.received());
                    TaskEvent::InboxRequests
                }
                () = &mut voting_ends, if is_preparing => {
                    if voting_ends.deadline() < self.deadline {
                        voting_ends.as_mut().reset(self.deadline);
                        TaskEvent::VotesOverdue
                    } else {
                        TaskEvent::Input(TransactionInput::TimerFired)
                    }
                }
                _ = &mut deposed => TaskEvent::Undecided(TransactionResult::Lost),
            };
            // Outcomes are taken before the event is handled, so that a vote that has arrived is not reported as missing.
            self.take_outcomes().await;
            match event {
                TaskEvent::Input(input) => self.advance(input, self.shared.time.wall_clock()).await,
                TaskEvent::InboxRequests if inbox.is_forgotten() => return,
                TaskEvent::InboxRequests => self.answer_requests().await,
                TaskEvent::Undecided(result) => {
                    self.answer(result);
                    return;
                }
                TaskEvent::VotesOverdue => self.mark_overdue_votes(),
                TaskEvent::Outcomes => {}
            }
            // Deliveries may have been left to the sweep, which should not redeliver to members that have acknowledged.
            if self.fan_out.is_done()
                && matches!(self.transaction.phase(), TransactionPhase::Completing { .. })
            {
                if let Some(command) = self.transaction.acknowledged_so_far() {
                    self.record_acknowledged(command);
                }
                break;
            }
        }
        // The transaction stays active until its acknowledgements are in the table; otherwise the sweep would redeliver its decision.
        while self.recording.is_some() {
            tokio::select! {
                Some(()) = OptionFuture::from(self.recording.as_mut()) => self.recording = None,
                () = async { drop((&mut deposed).await) } => return,
                () = &mut requested => {
                    requested.set(inbox.received());
                    self.answer_requests().await;
                }
            }
        }
    }

    async fn answer_requests(&mut self) {
        for acknowledged in self.inbox.take_acknowledgements() {
            self.advance(acknowledged, self.shared.time.wall_clock()).await;
        }
        for inspector in self.inbox.take_inspectors() {
            // The caller may have timed out.
            let _ = inspector.send(self.progress());
        }
        if self.inbox.take_abort() {
            let now = self.shared.time.wall_clock();
            self.advance(TransactionInput::AbortRequested, now).await;
        }
    }

    fn progress(&self) -> TransactionProgress {
        TransactionProgress {
            phase: self.transaction.phase().clone(),
            remaining: self.deadline.saturating_duration_since(Instant::now()),
            voted_at: self.voted_at.clone(),
            failed_calls: self.fan_out.failed_calls(),
            acknowledged: self.transaction.acknowledged_so_far(),
        }
    }

    fn is_preparing(&self) -> bool {
        matches!(self.transaction.phase(), TransactionPhase::Preparing { .. })
    }

    fn mark_overdue_votes(&mut self) {
        let TransactionPhase::Preparing { tally, .. } = self.transaction.phase() else {
            return;
        };
        let missing = tally.missing();
        let id = self.transaction.id();
        self.shared
            .participants
            .record_missing_votes(id, &missing, VOTE_OVERDUE);
        for member in missing.iter() {
            self.mark_overdue(member);
        }
    }

    fn mark_overdue(&mut self, member: &ParticipantId) {
        if let Some(slot) = &mut self.slot {
            slot.mark_stalled();
            self.overdue_votes.add(&self.shared.participants, member);
        }
    }

    fn record_acknowledged(&mut self, command: Command) {
        self.recording = Some(Box::pin(self.shared.proposer.propose_lazily(command)));
    }

    async fn take_outcomes(&mut self) {
        let outcomes = self.fan_out.take();
        if outcomes.is_empty() {
            return;
        }
        let (now, arrived) = (self.shared.time.wall_clock(), Instant::now());
        for outcome in outcomes {
            match outcome {
                CallOutcome::Replied(input) => {
                    if let TransactionInput::Voted { participant, .. } = &input {
                        self.voted_at.push((participant.clone(), arrived));
                    }
                    self.advance(input, now).await;
                }
                CallOutcome::VoteDelayed(member) if self.is_preparing() => self.mark_overdue(&member),
                CallOutcome::VoteDelayed(_) => {}
            }
        }
    }

    async fn advance(&mut self, input: TransactionInput, now: Timestamp) {
        let effects = self.transaction.step(input, now);
        // Most replies have no effects.
        if !effects.is_empty() {
            self.carry_out(effects).await;
        }
    }

    async fn carry_out(&mut self, effects: Vec<TransactionEffect>) {
        let tx = self.transaction.id();
        let mut effects = effects.into_iter();
        while let Some(effect) = effects.next() {
            match effect {
                TransactionEffect::Prepare {
                    participant,
                    operation,
                } => self.fan_out.call(participant, MemberCall::Prepare { operation }),
                TransactionEffect::Decide(proposal) => self.decide(proposal),
                TransactionEffect::Answer(decision) => {
                    tracing::debug!(transaction = %tx, %decision, "decided");
                    self.answer(TransactionResult::Decided(decision));
                    if effects.len() > 0 {
                        // No caller waits for the deliveries, so the initiator's next transaction and other ready tasks go first. The
                        // runtime polls its connections before it resumes this task.
                        yield_now().await;
                    }
                }
                TransactionEffect::AnswerMismatch { stored } => {
                    self.answer(TransactionResult::Mismatch(stored));
                }
                TransactionEffect::Deliver {
                    participant,
                    decision,
                } => self.fan_out.call(participant, MemberCall::Deliver { decision }),
                TransactionEffect::RecordAcknowledged(command) => self.record_acknowledged(command),
                TransactionEffect::Ignored(why) => tracing::trace!(transaction = %tx, ?why, "ignored"),
                TransactionEffect::Alarm(violation) => {
                    metrics::count_alarm(Alarm::DecisionChanged);
                    tracing::error!(transaction = %tx, %violation, "a rule of the protocol was broken; nothing was changed");
                }
            }
        }
    }

    fn decide(&mut self, proposal: Proposal) {
        // Missing votes cannot change the proposal.
        self.fan_out.cancel();
        if let Decision::Abort(AbortReason::DeadlinePassed { missing }) = &proposal.decision {
            let voting_phase = self.deadline - self.started;
            let id = self.transaction.id();
            self.shared
                .participants
                .record_missing_votes(id, missing, voting_phase);
        }
        let (shared, tx) = (Arc::clone(&self.shared), self.transaction.id());
        let reports = self.transaction.reports();
        if let Some(slot) = &mut self.slot {
            slot.end_voting();
        }
        let linger = linger(
            self.started.elapsed(),
            shared.usage.in_flight(),
            shared.usage.voting(),
        );
        self.deciding = Some(Box::pin(async move {
            match shared.decide(proposal, &reports, linger).await {
                Ok(ProposalOutcome::Record(record)) => {
                    TaskEvent::Input(TransactionInput::DecisionRecorded(record))
                }
                // Prepared members inquire, and get an Abort.
                Ok(ProposalOutcome::Expired { watermark }) => {
                    TaskEvent::Undecided(TransactionResult::Expired { watermark })
                }
                Ok(ProposalOutcome::Superseded(participants)) => {
                    metrics::count_ignored_replies(Reply::Vote, IgnoredReply::Superseded, participants.len());
                    tracing::info!(transaction = %tx, ?participants, "participants restarted after voting; requesting their votes again");
                    TaskEvent::Input(TransactionInput::PromisesSuperseded { participants })
                }
                // The members in doubt inquire again.
                Err(DriverError::Lost { .. }) => TaskEvent::Undecided(TransactionResult::PossiblyCommitted),
                Err(error) => {
                    tracing::info!(transaction = %tx, %error, "decision proposal failed; the next leader takes over");
                    TaskEvent::Undecided(TransactionResult::Lost)
                }
            }
        }));
    }

    fn answer(&mut self, answer: TransactionResult) {
        if let (TransactionResult::Decided(decision), Some(_)) = (&answer, &self.slot) {
            self.fan_out.span().set("outcome", decision.outcome());
            let took = self.started.elapsed();
            metrics::record_decision_time(decision, took);
            let now = self.shared.time.wall_clock();
            self.shared.recent_decisions.record(now, decision, took);
        }
        // Released first: the client may submit its next transaction as soon as it has the answer.
        self.release_slot();
        // The first answer is final; later ones can only repeat it.
        self.answer.send_if_modified(|sent| {
            let is_first = sent.is_none();
            sent.get_or_insert(answer);
            is_first
        });
    }

    fn release_slot(&mut self) {
        self.overdue_votes = OverdueVotes::default();
        self.slot = None;
    }
}

/// How long a decision lingers to share an entry of Raft's log. It does not linger with fewer than `LINGER_DIVISOR` transactions in flight,
/// because another decision would seldom arrive in that time. It does not linger either if no other transaction is voting: no further
/// decision can arrive, so this one flushes the batch.
fn linger(votes_took: Duration, in_flight: usize, voting: usize) -> Duration {
    let linger = votes_took / LINGER_DIVISOR;
    match in_flight >= LINGER_DIVISOR as usize && voting > 0 && linger >= *LINGER.start() {
        true => linger.min(*LINGER.end()),
        false => Duration::ZERO,
    }
}

impl Drop for TransactionTask {
    fn drop(&mut self) {
        // This also runs after a panic, so that no initiator waits for ever and the id can be run again.
        self.release_slot();
        self.shared.running().remove(self.transaction.id());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_lingers_only_if_batching_is_likely() {
        let ms = Duration::from_millis;
        for (votes_took, in_flight, voting, expected) in [
            (ms(12), 1, 1, ms(0)),
            (ms(12), 7, 7, ms(0)),
            (ms(7), 1000, 1000, ms(0)),
            (ms(12), 8, 1, Duration::from_micros(1500)),
            (ms(12), 8, 0, ms(0)),
            (ms(5000), 8, 7, ms(5)),
        ] {
            let lingers = linger(votes_took, in_flight, voting);
            assert_eq!(lingers, expected, "{votes_took:?}, {in_flight}, {voting}");
        }
    }
}
