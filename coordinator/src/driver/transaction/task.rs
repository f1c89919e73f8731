//! The task of one transaction: executes the effects of its state machine, in order.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep_until};
use unanimo_core::admission::LATE_AFTER;
use unanimo_core::coordinator::AnswerWhen;
use unanimo_core::table::{Command, Proposal};
use unanimo_core::{
    AbortReason, Decision, Members, ParticipantId, RequestHash, Timestamp, Transaction, TransactionEffect,
    TransactionId, TransactionInput, TransactionPhase,
};
use unanimo_trace::{Span, SpanKind};

use crate::driver::DriverError;
use crate::driver::admission::Place;
use crate::driver::participant_calls::{CallOutcome, FanOut, MemberCall, Messages, OverdueVotes};
use crate::driver::state::DriverState;
use crate::driver::state::active_transactions::{ActiveTransaction, TransactionResult};
use crate::driver::state::inbox::{Inbox, TaskRequest, TransactionProgress};
use crate::driver::state::table::ProposalOutcome;
use crate::driver::transaction_usage::InFlightSlot;
use crate::metrics::{self, Alarm, IgnoredReply, Reply};

/// A vote is overdue after this time. The transaction's in-flight slot is then available to transactions of
/// other members.
const VOTE_OVERDUE: Duration = Duration::from_secs(2);

/// An input of a transaction's task.
enum TaskEvent {
    /// Calls to members have completed, or a vote is delayed.
    Outcomes,
    Input(TransactionInput),
    /// There are requests in the inbox.
    InboxRequests,
    /// The members of a queued transaction have room for it.
    Admitted,
    /// Votes are missing after [`LATE_AFTER`].
    VotesLate,
    /// Votes are missing after [`VOTE_OVERDUE`].
    VotesOverdue,
    /// The task ends without a decision, and the initiator gets this result.
    Undecided(TransactionResult),
}

/// Runs one transaction in one term of this leader.
pub(super) struct TransactionTask {
    shared: Arc<DriverState>,
    transaction: Transaction,
    /// The effects of `transaction` that are yet to be executed.
    effects: VecDeque<TransactionEffect>,
    term: u64,
    deadline: Instant,
    active: Arc<ActiveTransaction>,
    /// Held until the outcome is known.
    slot: Option<InFlightSlot>,
    /// The place of a one-shot transaction at its members, until its voting phase ends.
    place: Option<Place>,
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
    ) -> (Box<Self>, Arc<ActiveTransaction>) {
        Self::new(
            shared,
            transaction,
            term,
            (new.voting_timeout, new.answer_when),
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
    ) -> (Box<Self>, Arc<ActiveTransaction>) {
        // The initiator may retry its request here.
        let timing = (Duration::ZERO, AnswerWhen::Applied);
        Self::new(shared, transaction, term, timing, request_hash, None)
    }

    fn new(
        shared: Arc<DriverState>,
        transaction: Transaction,
        term: u64,
        (voting_timeout, answer_when): (Duration, AnswerWhen),
        request_hash: RequestHash,
        mut slot: Option<InFlightSlot>,
    ) -> (Box<Self>, Arc<ActiveTransaction>) {
        let known = transaction.decision().cloned().map(TransactionResult::Decided);
        let started = Instant::now();
        let active = Arc::new(ActiveTransaction {
            request_hash,
            answer: SetOnce::new_with(known),
            applied: watch::Sender::default(),
            started,
            inbox: Inbox::default(),
        });
        let deadline = started + voting_timeout;
        let messages = Messages {
            transaction: transaction.id(),
            members: transaction.members().clone(),
            request_hash: transaction.request_hash(),
            deadline,
            epoch: term,
            watermark: None,
            answer_when,
            // The parent span is the call that begins the transaction. A transaction that a new leader
            // resumes has a trace of its own.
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
            effects: VecDeque::new(),
            term,
            deadline,
            active: Arc::clone(&active),
            place: slot.as_mut().and_then(|slot| slot.place.take()),
            slot,
            overdue_votes: OverdueVotes::default(),
            voted_at: Vec::new(),
            deciding: None,
            recording: None,
        };
        // Boxed, because the future of `run` would otherwise hold two copies of the task, and spawning moves
        // a future several times.
        (Box::new(task), active)
    }

    /// Runs until every member has acknowledged, the remaining deliveries are left to the sweep, the decision
    /// is forgotten, or this node is no longer the leader.
    pub(super) async fn run(mut self: Box<Self>, effects: Vec<TransactionEffect>) {
        // The leadership may have ended before the transaction became active, and then `step_down` has sent
        // this task no `Stop`.
        if self.shared.leader.term().ok() != Some(self.term) {
            return;
        }
        self.fan_out.begin();
        self.effects = effects.into();
        self.ask_if_admitted();
        let active = Arc::clone(&self.active);
        let (mut is_late, mut overdue_at) = (false, active.started + VOTE_OVERDUE);
        // These futures are created once instead of for each event, because they seldom complete.
        let mut voting_ends = pin!(sleep_until(self.deadline.min(active.started + LATE_AFTER)));
        let mut requested = pin!(active.inbox.received());
        loop {
            self.execute_effects();
            self.publish_applied();
            if self.is_over() {
                return;
            }
            let is_preparing = self.is_preparing();
            let queued = self.place.as_mut().filter(|place| !place.is_admitted());
            // All arms are cancel safe: calls and proposals stay in `self`. The first three are polled first,
            // because only they occur in every transaction.
            let event = tokio::select! {
                biased;
                () = self.fan_out.ready() => TaskEvent::Outcomes,
                Some(event) = OptionFuture::from(self.deciding.as_mut()) => {
                    self.deciding = None;
                    event
                }
                Some(()) = OptionFuture::from(self.recording.as_mut()) => return,
                () = &mut requested => {
                    requested.set(active.inbox.received());
                    TaskEvent::InboxRequests
                }
                Some(()) = OptionFuture::from(queued.map(Place::admitted)) => {
                    let now = Instant::now();
                    (is_late, overdue_at) = (false, now + VOTE_OVERDUE);
                    voting_ends.as_mut().reset(self.deadline.min(now + LATE_AFTER));
                    TaskEvent::Admitted
                }
                () = &mut voting_ends, if is_preparing => {
                    if voting_ends.deadline() >= self.deadline {
                        TaskEvent::Input(TransactionInput::TimerFired)
                    } else if std::mem::replace(&mut is_late, true) {
                        voting_ends.as_mut().reset(self.deadline);
                        TaskEvent::VotesOverdue
                    } else {
                        voting_ends.as_mut().reset(self.deadline.min(overdue_at));
                        TaskEvent::VotesLate
                    }
                }
            };
            if self.handle(event).is_break() {
                return;
            }
        }
    }

    /// Whether the task has finished its work. The transaction stays active until its acknowledgements are in
    /// the table; otherwise the sweep would redeliver its decision.
    fn is_over(&mut self) -> bool {
        if self.recording.is_some() {
            return false;
        }
        match self.transaction.phase() {
            TransactionPhase::Ended { .. } => true,
            // The remaining deliveries were left to the sweep, which should not redeliver to members that
            // have acknowledged.
            TransactionPhase::Completing { .. } if self.fan_out.is_done() => {
                if let Some(command) = self.transaction.acknowledged_so_far() {
                    self.record_acknowledged(command);
                }
                self.recording.is_none()
            }
            TransactionPhase::Preparing { .. }
            | TransactionPhase::Deciding { .. }
            | TransactionPhase::Completing { .. } => false,
        }
    }

    /// Returns `Break` if the task has to end.
    fn handle(&mut self, event: TaskEvent) -> ControlFlow<()> {
        // Outcomes are taken first, so that a vote that has arrived is not reported as missing.
        self.take_outcomes();
        match event {
            TaskEvent::Input(input) => self.advance(input, self.shared.time.wall_clock()),
            TaskEvent::InboxRequests => {
                for request in self.active.inbox.take() {
                    self.handle_request(request)?;
                }
            }
            TaskEvent::Undecided(result) => {
                self.answer(result);
                return ControlFlow::Break(());
            }
            TaskEvent::Admitted => {
                self.overdue_votes = OverdueVotes::default();
                self.ask_if_admitted();
            }
            TaskEvent::VotesLate => self.place.iter_mut().for_each(Place::note_late),
            TaskEvent::VotesOverdue => self.mark_overdue_votes(),
            TaskEvent::Outcomes => {}
        }
        ControlFlow::Continue(())
    }

    fn handle_request(&mut self, request: TaskRequest) -> ControlFlow<()> {
        let now = self.shared.time.wall_clock();
        match request {
            TaskRequest::Input(input) => self.advance(input, now),
            TaskRequest::Recorded(record) if self.is_preparing() => {
                self.fan_out.cancel();
                self.advance(TransactionInput::DecisionRecorded(record), now);
            }
            // Safe to ignore, because the task's own proposal returns the same record.
            TaskRequest::Recorded(_) => {}
            // The queue may be waiting for these very locks, and all members may have promised (R6).
            TaskRequest::InDoubt => {
                if self.place.take_if(|place| !place.is_admitted()).is_some() {
                    self.effects.extend(self.transaction.admit(&Members::new()));
                }
            }
            // The send fails only if the caller has stopped waiting, for example after a timeout.
            TaskRequest::Inspect(inspector) => drop(inspector.send(self.progress())),
            TaskRequest::Stop => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    fn progress(&self) -> TransactionProgress {
        TransactionProgress {
            phase: self.transaction.phase().clone(),
            awaited: self.transaction.awaited(),
            remaining: self.deadline.saturating_duration_since(Instant::now()),
            voted_at: self.voted_at.clone(),
            failed_calls: self.fan_out.failed_calls(),
            acknowledged: self.transaction.acknowledged_so_far(),
        }
    }

    fn is_preparing(&self) -> bool {
        matches!(self.transaction.phase(), TransactionPhase::Preparing { .. })
    }

    /// Sends the operations of a one-shot transaction, unless it is still queued.
    fn ask_if_admitted(&mut self) {
        match self.place.as_ref().map(Place::in_turn) {
            Some(Some(in_turn)) => self.effects.extend(self.transaction.admit(&in_turn)),
            Some(None) => self
                .transaction
                .awaited()
                .iter()
                .for_each(|member| self.mark_overdue(member)),
            None => {}
        }
    }

    fn mark_overdue_votes(&mut self) {
        self.place.iter_mut().for_each(Place::note_late);
        let missing = self.transaction.awaited();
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
            self.overdue_votes
                .add(self.shared.participants.health_record(member));
        }
    }

    fn record_acknowledged(&mut self, command: Command) {
        self.recording = Some(Box::pin(self.shared.table.propose_lazily(command)));
    }

    fn take_outcomes(&mut self) {
        let outcomes = self.fan_out.take();
        if outcomes.is_empty() {
            return;
        }
        let (now, arrived) = (self.shared.time.wall_clock(), Instant::now());
        for outcome in outcomes {
            match outcome {
                CallOutcome::Replied(input) => {
                    if let TransactionInput::Voted {
                        participant, vote, ..
                    } = &input
                    {
                        self.voted_at.push((participant.clone(), arrived));
                        if let Some(place) = &mut self.place {
                            place.note_vote(participant, vote);
                        }
                    }
                    self.advance(input, now);
                }
                CallOutcome::VoteDelayed {
                    member,
                    is_overloaded,
                } if self.is_preparing() => {
                    self.shared.gate.note_failed_call(&member, is_overloaded);
                    self.mark_overdue(&member);
                }
                CallOutcome::VoteDelayed { .. } => {}
            }
        }
    }

    fn advance(&mut self, input: TransactionInput, now: Timestamp) {
        let effects = self.transaction.step(input, now);
        if !self.is_preparing() {
            self.place = None;
        }
        match self.effects.is_empty() {
            true => self.effects = effects.into(),
            false => self.effects.extend(effects),
        }
    }

    fn execute_effects(&mut self) {
        while let Some(effect) = self.effects.pop_front() {
            self.execute(effect);
        }
    }

    /// Wakes the answers that wait for the members.
    fn publish_applied(&self) {
        let applied = self.transaction.applied();
        if *self.active.applied.borrow() != *applied {
            self.active.applied.send_replace(applied.clone());
        }
    }

    fn execute(&mut self, effect: TransactionEffect) {
        let tx = self.transaction.id();
        match effect {
            TransactionEffect::Prepare {
                participant,
                operation,
                receipt,
            } => self
                .fan_out
                .call(participant, MemberCall::Prepare { operation, receipt }),
            TransactionEffect::Decide(proposal) => self.decide(proposal),
            TransactionEffect::Answer(decision) => {
                tracing::debug!(transaction = %tx, %decision, "decided");
                self.answer(TransactionResult::Decided(decision));
            }
            TransactionEffect::AnswerMismatch { stored } => self.answer(TransactionResult::Mismatch(stored)),
            TransactionEffect::Deliver {
                participant,
                decision,
            } => self.fan_out.call(participant, MemberCall::Deliver { decision }),
            TransactionEffect::RecordAcknowledged(command) => self.record_acknowledged(command),
            TransactionEffect::Ignored(why) => tracing::trace!(transaction = %tx, ?why, "ignored"),
            TransactionEffect::Alarm(violation) => {
                metrics::count_alarm(Alarm::DecisionChanged);
                tracing::error!(transaction = %tx, %violation, "protocol violation; nothing was changed");
            }
        }
    }

    fn decide(&mut self, proposal: Proposal) {
        // The missing votes cannot change the decision.
        self.fan_out.cancel();
        if let Decision::Abort(AbortReason::DeadlinePassed { missing }) = &proposal.decision {
            let voting_phase = self.deadline - self.active.started;
            let id = self.transaction.id();
            self.shared
                .participants
                .record_missing_votes(id, missing, voting_phase);
        }
        let (shared, tx) = (&self.shared, self.transaction.id());
        let reports = self.transaction.reports();
        let proposed = shared.decide(proposal, &reports);
        self.deciding = Some(Box::pin(proposed.map(move |outcome| proposal_event(tx, outcome))));
    }

    fn answer(&mut self, answer: TransactionResult) {
        if let (TransactionResult::Decided(decision), Some(_)) = (&answer, &self.slot) {
            self.fan_out.span().set("outcome", decision.outcome());
            let took = self.active.started.elapsed();
            metrics::record_decision_time(decision, took);
            let now = self.shared.time.wall_clock();
            self.shared.recent_decisions.record_latency(now, took);
            let activity = &self.shared.participants.activity;
            activity.record_decision(self.transaction.id(), self.transaction.members(), decision);
        }
        // Released first: the client may submit its next transaction as soon as it has the answer.
        self.release_slot();
        // The first answer is final; later ones can only repeat it.
        let _ = self.active.answer.set(answer);
    }

    fn release_slot(&mut self) {
        self.overdue_votes = OverdueVotes::default();
        self.slot = None;
    }
}

/// Translates the outcome of a proposed decision.
fn proposal_event(tx: TransactionId, outcome: Result<ProposalOutcome, DriverError>) -> TaskEvent {
    match outcome {
        Ok(ProposalOutcome::Record(record)) => TaskEvent::Input(TransactionInput::DecisionRecorded(record)),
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
}

impl Drop for TransactionTask {
    fn drop(&mut self) {
        // This also runs after a panic, so that no initiator waits indefinitely and the id can be run again.
        self.release_slot();
        self.shared.leader.running().remove(self.transaction.id());
        self.answer(TransactionResult::Lost);
    }
}

/// A transaction to be started.
pub(crate) struct NewTransaction {
    pub(crate) transaction: TransactionId,
    pub(crate) members: Members,
    pub(crate) request_hash: RequestHash,
    pub(crate) operation_bytes: usize,
    pub(crate) voting_timeout: Duration,
    pub(crate) answer_when: AnswerWhen,
    /// None if the slot has yet to be reserved.
    pub(crate) slot: Option<InFlightSlot>,
}
