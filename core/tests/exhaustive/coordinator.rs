//! The driver of a coordinator node around [`Transaction`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use unanimo_core::coordinator::{
    self, AbortStep, ClusterClock, CommitRequest, CommitStep, Freshness, InquiryStep, KeyResolution, KeyStep,
    KeyedRequest, OutcomeStep, Refusal, WallClocks, bind_key, other_generation, recorded_answer, resolve_key,
};
use unanimo_core::table::{
    Command, CommandResult, DecisionRecord, DecisionTable, KeyBinding, Proposal, View as _, retained_for,
};
use unanimo_core::{
    AbortReason, Decision, IdempotencyKey, Limits, Members, Timestamp, Transaction, TransactionEffect,
    TransactionId, TransactionInput, TransactionPhase, Vote,
};

use super::Protocol;
use super::message::{Envelope, InquiryAnswer, MemberVote, Message};
use super::names::{DEADLINE, HORIZON, NOW, WINDOW};
use super::rule::{Outcome, Rule, StepKind};
use super::state::State;

/// A transaction that a node runs, with the data of its driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RunningTransaction {
    pub(crate) transaction: Transaction,
    /// The members (as bits) that get their operations with the Prepare.
    with_operation: u8,
    /// Other requests under the same id, which wait until the transaction is decided (R12).
    conflicting_requests: BTreeSet<u8>,
}

/// One node. Its whole state is volatile.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Node {
    /// Whether the node acts as leader, even if it was deposed.
    pub(crate) leads: bool,
    pub(crate) running: BTreeMap<u8, RunningTransaction>,
}

/// Exposes a node's state to the `coordinator` rules. The node has applied every entry, and ids are never too
/// far ahead.
struct Rules<'a> {
    model: &'a Protocol,
    state: &'a State,
    node: u8,
}

impl coordinator::Node for Rules<'_> {
    type Table = DecisionTable;
    type Error = Refusal;

    fn table(&self) -> &DecisionTable {
        &self.state.raft.table
    }

    fn is_active(&self, id: TransactionId) -> bool {
        let number = self.model.names.transaction(id);
        number.is_some_and(|number| self.state.node(self.node).running.contains_key(&number))
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn future_tolerance(&self) -> Duration {
        Duration::MAX
    }

    fn majority_time(&self) -> Option<Timestamp> {
        None
    }
}

impl State {
    fn rules<'a>(&'a self, model: &'a Protocol, node: u8) -> Rules<'a> {
        let state = self;
        Rules { model, state, node }
    }

    /// An initiator submits a request.
    pub(crate) fn submit(&mut self, model: &Protocol, node: u8, request: u8) {
        if !model.scope.one_key {
            return self.join_or_start(model, node, request);
        }
        let key = IdempotencyKey::new("key").unwrap();
        let (id, asked) = (
            model.names.id(model.names.transaction_of(request)),
            model.names.request(request),
        );
        match bind_key(
            &self.rules(model, node),
            &KeyedRequest::only(&key.clone().into(), id, asked),
            Freshness::Confirmed,
        ) {
            Ok(KeyStep::Bound(binding)) => self.submit_bound(model, node, request, &binding),
            Ok(KeyStep::Bind { binding, .. }) => self.propose(
                node,
                Command::Bind {
                    key,
                    binding,
                    after: None,
                },
            ),
            step @ (Ok(KeyStep::ReadBarrier | KeyStep::AwaitRelease(_)) | Err(_)) => unreachable!("{step:?}"),
        }
    }

    /// Runs a request if its key is bound to it (R12).
    fn submit_bound(&mut self, model: &Protocol, node: u8, request: u8, binding: &KeyBinding) {
        let (id, asked) = (
            model.names.id(model.names.transaction_of(request)),
            model.names.request(request),
        );
        let key = IdempotencyKey::new("key").unwrap().into();
        match resolve_key(
            &self.rules(model, node),
            binding,
            &KeyedRequest::only(&key, id, asked),
        ) {
            Ok(KeyResolution::Run) => self.join_or_start(model, node, request),
            Err(Refusal::Mismatch { .. }) => model.tally.increment(StepKind::KeyMismatch),
            other => unreachable!("scopes with a key forget no records: {other:?}"),
        }
    }

    fn join_or_start(&mut self, model: &Protocol, node: u8, request: u8) {
        let transaction = model.names.transaction_of(request);
        let asked = CommitRequest::one_shot(model.names.id(transaction), model.names.request(request));
        match coordinator::commit(&self.rules(model, node), &asked, Freshness::Confirmed) {
            Ok(CommitStep::Answer(decision)) => self.answer(model, transaction, request, Ok(decision)),
            Ok(CommitStep::JoinOrStart) => match self.node_mut(node).running.get_mut(&transaction) {
                Some(running) if running.transaction.request_hash() != asked.request_hash => {
                    running.conflicting_requests.insert(request);
                }
                Some(_) => {}
                None if model.scope.in_turn => {
                    let operations = model.names.request(request);
                    let mut run =
                        Transaction::queued(asked.transaction, operations, Members::new(), DEADLINE);
                    let effects = run.admit(operations.members());
                    self.start(model, node, (run, effects), model.members_of(request));
                }
                None => self.start(model, node, asked.start(DEADLINE), model.members_of(request)),
            },
            Ok(CommitStep::ReadBarrier) => unreachable!("the model's nodes have applied every entry"),
            Err(refusal) => self.answer(model, transaction, request, Err(refusal)),
        }
    }

    /// An initiator requests an abort.
    pub(crate) fn request_abort(&mut self, model: &Protocol, node: u8, transaction: u8) {
        let (id, members) = (model.names.id(transaction), model.names.members(0b11));
        match coordinator::abort(&self.rules(model, node), id, &members, NOW, Freshness::Confirmed) {
            Ok(AbortStep::AbortActive) => {
                self.step_transaction(model, node, transaction, TransactionInput::AbortRequested);
            }
            Ok(AbortStep::Decide(proposal)) => self.propose(node, Command::Decide(proposal)),
            Ok(AbortStep::Answer(_) | AbortStep::ReadBarrier) | Err(_) => {}
        }
    }

    /// The answer to a query of the outcome after a read barrier. It is the same at every node, because all
    /// nodes read one table.
    pub(crate) fn query_outcome(&self, model: &Protocol, transaction: u8) -> Result<OutcomeStep, Refusal> {
        let id = model.names.id(transaction);
        coordinator::outcome(&self.rules(model, 0), id, Freshness::Confirmed)
    }

    /// Answers the initiator of a request.
    fn answer(&mut self, model: &Protocol, transaction: u8, request: u8, answer: Result<Decision, Refusal>) {
        match answer {
            Ok(decision) => self.check_outcome_sent(model, transaction, request, decision.is_commit()),
            Err(Refusal::Mismatch { .. }) => {
                model.tally.increment(StepKind::Mismatch);
                self.check_outcome_sent(model, transaction, request, false);
            }
            Err(Refusal::Expired { .. }) => model.tally.increment(StepKind::ExpiredToInitiator),
            Err(refusal) => unreachable!("{refusal:?}"),
        }
    }

    /// Checks that a sent outcome matches the recorded decision (R2).
    fn check_outcome_sent(&mut self, model: &Protocol, transaction: u8, request: u8, commit: bool) {
        match self.commits(model, transaction, request) {
            Some(decided) if decided == commit => {}
            Some(_) => self.record_violation(
                Rule::WriteAheadDecision,
                "outcome contradicts the recorded decision",
            ),
            None => self.record_violation(
                Rule::WriteAheadDecision,
                "outcome sent before the decision was recorded",
            ),
        }
    }

    /// A new leader resumes the decided transactions that have not ended.
    pub(crate) fn take_over(&mut self, model: &Protocol, node: u8) {
        self.node_mut(node).leads = true;
        for (id, record) in self.raft.table.records().clone() {
            if let Some(transaction) = model.names.transaction(id).filter(|_| !record.is_ended()) {
                self.resume(model, node, transaction, record);
            }
        }
    }

    fn resume(&mut self, model: &Protocol, node: u8, transaction: u8, record: DecisionRecord) {
        if !self.node(node).running.contains_key(&transaction) {
            let resumed = Transaction::resumed(model.names.id(transaction), record);
            self.start(model, node, resumed, 0);
        }
    }

    /// A message arrives at a node.
    pub(crate) fn deliver_to_node(&mut self, model: &Protocol, envelope: Envelope) {
        let Envelope {
            node,
            member,
            transaction,
            message,
        } = envelope;
        let participant = model.names.participant(member).clone();
        let running = self.node(node).running.get(&transaction);
        let input = match message {
            Message::Voted {
                request,
                vote,
                run,
                witness,
            } => {
                let hash = model.names.hash(Some(request));
                // Drops a vote if the node is not running the request that it answers.
                if running.is_none_or(|running| running.transaction.request_hash() != hash) {
                    return;
                }
                if other_generation(&self.raft.table, &participant, witness) != Ok(None) {
                    return;
                }
                let vote = match vote {
                    MemberVote::Yes => Vote::promising(model.output(run)),
                    MemberVote::ReadOnly => Vote::ReadOnly,
                    MemberVote::No => model.reason(run).into(),
                };
                TransactionInput::Voted {
                    participant,
                    vote,
                    witness,
                    promise: None,
                }
            }
            Message::Acknowledged { witness } => TransactionInput::Acknowledged { participant, witness },
            Message::Applied => TransactionInput::Applied { participant },
            Message::Expired => return,
            Message::Inquire { request, members } => {
                return self.handle_inquiry(model, (node, member, transaction), request, members);
            }
            Message::Prepare { .. }
            | Message::Commit { .. }
            | Message::Abort { .. }
            | Message::Answered { .. } => {
                unreachable!("message for a member delivered to a coordinator")
            }
        };
        if running.is_some() {
            self.step_transaction(model, node, transaction, input);
        }
    }

    /// A member in doubt inquires (R5, R6).
    fn handle_inquiry(
        &mut self,
        model: &Protocol,
        (node, member, transaction): (u8, u8, u8),
        request: u8,
        members: u8,
    ) {
        let (id, hash) = (model.names.id(transaction), model.names.hash(Some(request)));
        let names = model.names.members(members);
        let step = coordinator::inquire(&self.rules(model, node), id, hash, &names, Freshness::Confirmed);
        let commit = match step {
            Ok(InquiryStep::Answer(decision)) => decision.is_commit(),
            // A promise lacks its member list only with the planted bug M3.
            Ok(InquiryStep::Adopt) if members != 0 => {
                let adopted = Transaction::adopted(id, hash, names, DEADLINE);
                return self.start(model, node, adopted, 0);
            }
            Ok(InquiryStep::Adopt | InquiryStep::Undecided) => return,
            Ok(InquiryStep::ReadBarrier) | Err(_) => unreachable!("{step:?}"),
        };
        if self.record(id).is_none() && self.has_closed(model, transaction) {
            model.tally.increment(StepKind::InquiryOfClosed);
        }
        if !commit && self.commits(model, transaction, request).is_none() {
            self.record_violation(
                Rule::PresumedAbort,
                "an inquiry is answered Abort without a record",
            );
        }
        // The answer is checked only if the member is still in doubt. Otherwise the inquiry is late, and the
        // member ignores the answer (R7).
        if self.member(member).in_doubt(transaction) {
            self.check_outcome_sent(model, transaction, request, commit);
        } else {
            model.tally.increment(StepKind::LateInquiry);
        }
        let answer = if commit {
            InquiryAnswer::Committed
        } else {
            InquiryAnswer::Aborted
        };
        self.send(Envelope {
            node,
            member,
            transaction,
            message: Message::Answered { request, answer },
        });
    }

    /// A proposal is committed and applied, and its proposer gets the result.
    pub(crate) fn apply(&mut self, model: &Protocol, index: usize) {
        let proposed = self.raft_mut().pending.remove(index);
        let before = self.raft.table.records().len();
        let applied = self.raft_mut().table.apply(&proposed.command);
        if self.raft.table.records().len() < before {
            model.tally.increment(match proposed.command {
                Command::Acknowledge { .. } => StepKind::KeptForMember,
                _ => StepKind::Forgotten,
            });
        }
        match (proposed.command, applied) {
            (Command::Decide(proposal), CommandResult::Decided(record)) => {
                let Some(transaction) = model.names.transaction(proposal.transaction) else {
                    return;
                };
                self.record_decision(model, transaction, &proposal, &record);
                self.handle_decision_record(model, proposed.by, transaction, record);
            }
            (Command::Decide(proposal), CommandResult::Superseded { participants }) => {
                model.tally.increment(StepKind::Superseded);
                let transaction = model.names.transaction(proposal.transaction);
                let transaction = transaction.expect("only known transactions are decided");
                let bits = model.names.bits(&participants);
                if let Some(running) = self.node_mut(proposed.by).running.get_mut(&transaction) {
                    running.with_operation &= !bits;
                    let input = TransactionInput::PromisesSuperseded { participants };
                    self.step_transaction(model, proposed.by, transaction, input);
                }
            }
            // The run ends without a decision.
            (Command::Decide(proposal), CommandResult::Expired { .. }) => {
                if let Some(transaction) = model.names.transaction(proposal.transaction) {
                    self.node_mut(proposed.by).running.remove(&transaction);
                }
            }
            (
                Command::Register {
                    participant,
                    registration,
                },
                applied,
            ) => {
                let member = model.names.number_of(&participant);
                self.handle_registration_reply(model, member, &registration, &applied);
            }
            (Command::Bind { binding, .. }, CommandResult::Bound(bound)) if self.node(proposed.by).leads => {
                let request = model.names.number_of_request(binding.request_hash);
                let request = request.expect("only known requests are bound");
                self.submit_bound(model, proposed.by, request, &bound);
            }
            _ => {}
        }
    }

    /// Handles the recorded decision: the proposed one, or an earlier decision of the transaction.
    fn record_decision(
        &mut self,
        model: &Protocol,
        transaction: u8,
        proposal: &Proposal,
        record: &DecisionRecord,
    ) {
        let request = model.names.number_of_request(record.request_hash);
        let outcome = Outcome {
            commit: record.decision.is_commit(),
            request,
            recipients: model.names.bits(&record.unacknowledged),
            runs: model.runs_in(record),
        };
        if let Some(first) = self.facts.decided.get(&transaction) {
            if (first.commit, first.request) != (outcome.commit, outcome.request) {
                self.record_violation(Rule::OneDecision, "a second decision was recorded");
            }
            if proposal.decision.is_commit() != outcome.commit {
                model.tally.increment(StepKind::DecisionLost);
            }
            return;
        }
        if model.scope.one_key && !self.facts.decided.is_empty() {
            self.record_violation(Rule::Once, "two transactions are decided under one key");
        }
        let facts = std::sync::Arc::make_mut(&mut self.facts);
        facts.decided.insert(transaction, outcome);
        let agreed = |member: u8| {
            request.is_some_and(|request| {
                self.has_voted(member, request, MemberVote::Yes)
                    || self.has_voted(member, request, MemberVote::ReadOnly)
            })
        };
        let members = record.members.iter().map(|member| model.names.number_of(member));
        if outcome.commit && !members.into_iter().all(agreed) {
            self.record_violation(Rule::Validity, "a commit without the vote of a member");
        }
        let caused = match &record.decision {
            Decision::Commit => true,
            Decision::Abort(AbortReason::VotedNo { participant, .. }) => {
                let member = model.names.number_of(participant);
                let has_refused = |request| self.has_voted(member, request, MemberVote::No);
                request.is_some_and(has_refused) || self.has_too_large_results(model)
            }
            Decision::Abort(AbortReason::DeadlinePassed { .. }) => model.scope.deadlines,
            Decision::Abort(AbortReason::Requested) => model.scope.abort_requests,
            Decision::Abort(AbortReason::Presumed) => false,
        };
        self.check_recorded_outputs(transaction, outcome);
        if !caused {
            self.record_violation(Rule::TakeoverAdopts, "an abort without a cause");
        }
    }

    fn handle_decision_record(
        &mut self,
        model: &Protocol,
        node: u8,
        transaction: u8,
        record: DecisionRecord,
    ) {
        if !self.node(node).leads {
            return;
        }
        let Some(running) = self.node_mut(node).running.get_mut(&transaction) else {
            // The leader also delivers an abort of a transaction that it does not run.
            if !record.is_ended() {
                self.resume(model, node, transaction, record);
            }
            return;
        };
        for conflicting in std::mem::take(&mut running.conflicting_requests) {
            let asked = model.names.hash(Some(conflicting));
            let id = model.names.id(transaction);
            self.answer(
                model,
                transaction,
                conflicting,
                recorded_answer(id, record.clone(), asked),
            );
        }
        let input = TransactionInput::DecisionRecorded(record);
        self.step_transaction(model, node, transaction, input);
    }

    fn start(
        &mut self,
        model: &Protocol,
        node: u8,
        (transaction, effects): (Transaction, Vec<TransactionEffect>),
        with_operation: u8,
    ) {
        let number = model.names.transaction(transaction.id());
        let number = number.expect("only known transactions are run");
        let running = RunningTransaction {
            transaction,
            with_operation,
            conflicting_requests: BTreeSet::new(),
        };
        self.node_mut(node).running.insert(number, running);
        self.execute_transaction_effects(model, node, number, effects);
        self.drop_ended(node, number);
    }

    /// Passes one input to a transaction of the node.
    pub(crate) fn step_transaction(
        &mut self,
        model: &Protocol,
        node: u8,
        number: u8,
        input: TransactionInput,
    ) {
        let is_acknowledgement = matches!(input, TransactionInput::Acknowledged { .. });
        let running = self.node_mut(node).running.get_mut(&number);
        let running = running.expect("the transaction is running");
        let effects = running.transaction.step(input, NOW);
        if is_acknowledgement
            && effects
                .iter()
                .any(|effect| matches!(effect, TransactionEffect::Ignored(_)))
        {
            model.tally.increment(StepKind::LateAcknowledgement);
        }
        self.execute_transaction_effects(model, node, number, effects);
        self.drop_ended(node, number);
    }

    fn drop_ended(&mut self, node: u8, number: u8) {
        let running = self.node(node).running.get(&number);
        if running.is_some_and(|run| matches!(run.transaction.phase(), TransactionPhase::Ended { .. })) {
            self.node_mut(node).running.remove(&number);
        }
    }

    /// Executes the effects in order.
    fn execute_transaction_effects(
        &mut self,
        model: &Protocol,
        node: u8,
        number: u8,
        effects: Vec<TransactionEffect>,
    ) {
        let running = &self.node(node).running[&number];
        let (hash, with_operation) = (running.transaction.request_hash(), running.with_operation);
        let members = model.names.bits(running.transaction.members());
        let request = model.names.number_of_request(hash);
        let asked = || request.expect("a transaction with a Prepare has a request");
        for effect in effects {
            match effect {
                TransactionEffect::Prepare { participant, .. } => {
                    let member = model.names.number_of(&participant);
                    let with_operation = with_operation & (1 << member) != 0;
                    if node > 0 && !with_operation {
                        model.tally.increment(StepKind::PrepareByNewLeader);
                    }
                    let message = Message::Prepare {
                        request: asked(),
                        members,
                        with_operation,
                    };
                    self.send_to(node, member, number, message);
                }
                TransactionEffect::Decide(proposal) => self.propose(node, Command::Decide(proposal)),
                TransactionEffect::Answer(decision) => {
                    // An abort without a request is the outcome of every request.
                    let answered = request.unwrap_or(u8::MAX);
                    self.check_outcome_sent(model, number, answered, decision.is_commit());
                }
                TransactionEffect::AnswerMismatch { .. } => {
                    model.tally.increment(StepKind::Mismatch);
                    self.check_outcome_sent(model, number, asked(), false);
                }
                TransactionEffect::Deliver {
                    participant,
                    decision,
                } => {
                    let member = model.names.number_of(&participant);
                    let commit = decision.is_commit();
                    self.check_outcome_sent(model, number, request.unwrap_or(u8::MAX), commit);
                    let message = match commit {
                        true => Message::Commit { request: asked() },
                        false => Message::Abort { request },
                    };
                    self.send_to(node, member, number, message);
                }
                TransactionEffect::RecordAcknowledged(command) => self.propose(node, command),
                TransactionEffect::Ignored(_) => {}
                TransactionEffect::Alarm(_) => {
                    self.record_violation(Rule::NoAlarm, "a leader raises an alarm")
                }
            }
        }
    }

    fn send_to(&mut self, node: u8, member: u8, transaction: u8, message: Message) {
        self.send(Envelope {
            node,
            member,
            transaction,
            message,
        });
    }

    /// Time passes: all transactions that have begun are closed.
    pub(crate) fn close_all(&mut self, by: u8) {
        let (Ok(known), Ok(settings)) = (self.raft.table.horizon(), self.raft.table.settings());
        let now = HORIZON.after(retained_for(WINDOW));
        let clocks = WallClocks {
            own: now,
            others: vec![now],
            voters: 3,
        };
        let horizon =
            ClusterClock::default().next_horizon(&clocks, known, (settings, WINDOW), Duration::ZERO);
        let horizon = horizon.expect("a majority's clocks are read");
        self.propose(by, Command::Advance(horizon));
    }

    /// The leader forgets closed transactions that no member needs.
    pub(crate) fn forget_all(&mut self, by: u8) {
        let transactions: Vec<TransactionId> = self.raft.table.records().keys().copied().collect();
        self.propose(by, Command::Forget { transactions });
    }

    pub(crate) fn record(&self, id: TransactionId) -> Option<DecisionRecord> {
        let Ok(record) = self.raft.table.record(id);
        record
    }

    /// For each record, the members that have not acknowledged its decision.
    pub(crate) fn unacknowledged(&self) -> impl Iterator<Item = &Members> {
        let records = self.raft.table.records().values();
        records.map(|record| &record.unacknowledged)
    }
}
