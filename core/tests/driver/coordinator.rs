//! The coordinator's driver around [`Transaction`], at any node that acts as leader, even a deposed one.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::{discriminant, take};
use std::time::Duration;

use unanimo_core::coordinator::{
    self, AbortStep, CommitRequest, CommitStep, Freshness, InquiryStep, OutcomeStep, Refusal,
    other_generation, recorded_answer,
};
use unanimo_core::table::{
    Addresses, Command, CommandResult, DecisionRecord, DecisionTable, RegistryEntry, View as _, Witness,
};
use unanimo_core::{
    Decision, Limits, Members, Operation, Operations, Receipts, Request, RequestHash, Timestamp, Transaction,
    TransactionEffect, TransactionId, TransactionInput, TransactionPhase,
};

use super::event::{Event, TransactionEvent};
use super::message::{Envelope, InquiryAnswer, Message};
use super::names::{Member, NodeRun, Process, name};
use super::{Cluster, Driver};

const VOTING_TIMEOUT: Duration = Duration::from_millis(1000);

/// How a leader starts a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Submission {
    AtOnce,
    /// Each member gets its operation after the vote of the one before.
    InTurn,
    /// The leader does not read the table first, like a deposed leader with a stale replica.
    Blind,
}

/// A transaction that a leader runs, with the data of its driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RunningTransaction {
    pub(crate) transaction: Transaction,
    /// The operation in the last Prepare of each member, for its retries.
    operations: BTreeMap<Member, Operation>,
    /// Other requests under the same id. They wait for the decision: until then either request may commit, so
    /// the leader cannot report a mismatch (R12).
    conflicting_requests: BTreeSet<RequestHash>,
}

impl RunningTransaction {
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.transaction.phase(), TransactionPhase::Ended { .. })
    }
}

/// One node. Its whole state is volatile.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Node {
    pub(crate) run: NodeRun,
    pub(crate) is_up: bool,
    pub(crate) running: BTreeMap<TransactionId, RunningTransaction>,
    /// Requests that wait for the binding of their key.
    pub(super) awaiting_binding: BTreeMap<(TransactionId, RequestHash), Operations>,
}

impl Node {
    pub(super) fn new(node: usize) -> Self {
        Self {
            run: NodeRun { node, run: 1 },
            is_up: true,
            running: BTreeMap::new(),
            awaiting_binding: BTreeMap::new(),
        }
    }

    pub(crate) fn transaction(&self, id: TransactionId) -> Option<&Transaction> {
        self.running.get(&id).map(|running| &running.transaction)
    }

    /// Whether the node runs the transaction, and has not ended it.
    pub(crate) fn is_busy_with(&self, id: TransactionId) -> bool {
        self.running.get(&id).is_some_and(|running| !running.has_ended())
    }
}

/// Exposes a node's state to the `coordinator` rules. A read barrier always succeeds and changes no data,
/// because all nodes read one table. No id is refused for a timestamp too far in the future.
pub(super) struct Rules<'a> {
    table: Cow<'a, DecisionTable>,
    node: &'a Node,
}

impl<'a> Rules<'a> {
    /// The rules refuse transactions of unknown participants, and scripts register participants only where
    /// generations matter. So `members` always appear as registered.
    fn new(table: &'a DecisionTable, node: &'a Node, members: &Members) -> Self {
        let mut table = Cow::Borrowed(table);
        for participant in members {
            if table.witness(participant) == Ok(None) {
                table.to_mut().apply(&Command::Register {
                    participant: participant.clone(),
                    registration: RegistryEntry {
                        addresses: Addresses::One(participant.to_string()),
                        witness: Witness::default(),
                    },
                });
            }
        }
        Self { table, node }
    }
}

impl coordinator::Node for Rules<'_> {
    type Table = DecisionTable;
    type Error = Refusal;

    fn table(&self) -> &DecisionTable {
        &self.table
    }

    fn is_active(&self, transaction: TransactionId) -> bool {
        self.node.running.contains_key(&transaction)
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

impl Cluster {
    pub(super) fn rules(&self, node: usize, members: &Members) -> Rules<'_> {
        Rules::new(&self.table, self.node(node), members)
    }

    /// The answer to a query of the outcome, which is the same at every node.
    pub(crate) fn outcome(&self, id: TransactionId, freshness: Freshness) -> Result<OutcomeStep, Refusal> {
        coordinator::outcome(&self.rules(1, &Members::new()), id, freshness)
    }
}

impl Driver<'_> {
    /// An initiator submits a request.
    pub(crate) fn submit(&mut self, node: usize, id: TransactionId, request: &Request, how: Submission) {
        self.join_or_start(node, &CommitRequest::one_shot(id, request), how);
    }

    /// An initiator commits an interactive transaction.
    pub(crate) fn commit(&mut self, node: usize, id: TransactionId, members: &Members) {
        let receipts = Receipts::new();
        let request = CommitRequest::interactive(id, members, &receipts);
        self.join_or_start(node, &request, Submission::AtOnce);
    }

    fn join_or_start(&mut self, node: usize, request: &CommitRequest<'_>, how: Submission) {
        let (id, hash, members) = (request.transaction, request.request_hash, request.members());
        self.report(node, id, TransactionEvent::Submitted(hash));
        let empty = DecisionTable::new();
        let rules = match how {
            Submission::Blind => Rules::new(&empty, self.cluster.node(node), members),
            Submission::AtOnce | Submission::InTurn => self.cluster.rules(node, members),
        };
        match coordinator::commit(&rules, request, Freshness::Confirmed) {
            Ok(CommitStep::JoinOrStart) => {}
            Ok(CommitStep::Answer(decision)) => return self.answer(node, id, hash, Ok(decision)),
            Ok(CommitStep::ReadBarrier) => unreachable!("the read is confirmed"),
            Err(refusal) => return self.answer(node, id, hash, Err(refusal)),
        }
        let (at, deadline) = (self.cluster.node(node).run, self.voting_deadline(node));
        let active = self.cluster.node(node).transaction(id);
        match (active.map(Transaction::request_hash), request.operations()) {
            (Some(active), _) if active == hash => {
                self.remark(format_args!("{at} is running {} already", name(id)));
            }
            (Some(_), _) => {
                self.running_mut(node, id).conflicting_requests.insert(hash);
                self.report(node, id, TransactionEvent::Postponed(hash));
            }
            (None, Some(operations)) if how == Submission::InTurn => {
                let mut transaction = Transaction::queued(id, operations, Members::new(), deadline);
                let effects = transaction.admit(members);
                self.start(node, (transaction, effects));
            }
            (None, _) => self.start(node, request.start(deadline)),
        }
    }

    /// The initiator requests an abort, and names the members that it knows.
    pub(crate) fn request_abort(&mut self, node: usize, id: TransactionId, members: &Members) {
        self.report(node, id, TransactionEvent::AbortRequested);
        let now = self.environment.now(Process::Node(node));
        let rules = self.cluster.rules(node, members);
        let record = self.cluster.record(id);
        let decided = record.map_or(RequestHash::NONE, |record| record.request_hash);
        match coordinator::abort(&rules, id, members, now, Freshness::Confirmed) {
            Ok(AbortStep::Answer(decision)) => self.answer(node, id, decided, Ok(decision)),
            Ok(AbortStep::AbortActive) => self.step_transaction(node, id, TransactionInput::AbortRequested),
            Ok(AbortStep::Decide(proposal)) => self.propose(node, Command::Decide(proposal)),
            Ok(AbortStep::ReadBarrier) => unreachable!("the read is confirmed"),
            Err(refusal) => self.answer(node, id, decided, Err(refusal)),
        }
    }

    /// The initiator queries the outcome.
    pub(crate) fn query_outcome(&mut self, node: usize, id: TransactionId) {
        let at = self.cluster.node(node).run;
        let mut step = self.cluster.outcome(id, Freshness::Applied);
        if step == Ok(OutcomeStep::ReadBarrier) {
            self.remark(format_args!("{at} passes a read barrier"));
            step = self.cluster.outcome(id, Freshness::Confirmed);
        }
        let answer = match step {
            Ok(OutcomeStep::Answer(decision)) => decision.to_string(),
            Ok(OutcomeStep::Undecided) => "Undecided".to_owned(),
            Err(Refusal::Expired { .. }) => "Expired".to_owned(),
            Ok(OutcomeStep::ReadBarrier) | Err(_) => unreachable!("{step:?}"),
        };
        self.remark(format_args!("{at} → initiator {} {answer}", name(id)));
    }

    fn answer(
        &mut self,
        node: usize,
        id: TransactionId,
        asked: RequestHash,
        answer: Result<Decision, Refusal>,
    ) {
        let event = match &answer {
            Ok(decision) => TransactionEvent::Answered(asked, decision),
            Err(Refusal::Mismatch { .. }) => TransactionEvent::Mismatch(asked),
            Err(Refusal::Expired { .. }) => TransactionEvent::Expired,
            Err(refusal) => unreachable!("{refusal:?}"),
        };
        self.report(node, id, event);
    }

    /// The voting deadline passes by this leader's clock.
    pub(crate) fn fire_deadline(&mut self, node: usize, id: TransactionId) {
        self.report(node, id, TransactionEvent::DeadlineFired);
        self.step_transaction(node, id, TransactionInput::TimerFired);
    }

    /// A leader reads the record of a transaction that it runs.
    pub(crate) fn read(&mut self, node: usize, id: TransactionId) {
        match self.cluster.record(id).cloned() {
            Some(record) => self.handle_record(node, id, &record),
            None => self.remark(format_args!("table holds nothing of {}", name(id))),
        }
    }

    /// A leader retries its unanswered calls.
    pub(crate) fn resend(&mut self, node: usize, id: TransactionId) {
        let Some(running) = self.cluster.node(node).running.get(&id).cloned() else {
            return self.remark(format_args!("c{node} does not run {}", name(id)));
        };
        for member in running.transaction.awaited().iter().map(Member::of) {
            self.send_prepare(
                node,
                &running.transaction,
                member,
                running.operations.get(&member).cloned(),
            );
        }
        if let TransactionPhase::Completing {
            decision,
            unacknowledged,
        } = running.transaction.phase()
        {
            for member in unacknowledged.iter().map(Member::of) {
                self.send_decision(node, &running.transaction, member, decision);
            }
        }
    }

    /// A leader resumes every decided transaction that has not ended.
    pub(crate) fn take_over(&mut self, node: usize) {
        let table = self.cluster.table.clone();
        for (id, record) in table.records() {
            self.resume(node, *id, record);
        }
    }

    /// Delivers a recorded decision, unless the node is at it already. The node may have run and ended a
    /// different request under the same id, which must not block the delivery.
    fn resume(&mut self, node: usize, id: TransactionId, record: &DecisionRecord) {
        if !record.is_ended() && !self.cluster.node(node).is_busy_with(id) {
            self.start(node, Transaction::resumed(id, record.clone()));
        }
    }

    pub(crate) fn crash_node(&mut self, node: usize) {
        let run = self.cluster.node(node).run;
        self.emit(Event::NodeCrashed(run));
        *self.cluster.node_mut(node) = Node {
            run,
            is_up: false,
            ..Node::new(node)
        };
    }

    pub(crate) fn restart_node(&mut self, node: usize) {
        let restarted = self.cluster.node_mut(node);
        restarted.is_up = true;
        restarted.run.run += 1;
        let at = restarted.run;
        self.remark(format_args!("{at} starts"));
    }

    pub(super) fn deliver_to_node(&mut self, envelope: &Envelope) {
        let (at, id, participant) = (envelope.node, envelope.transaction, envelope.member.id().clone());
        let input = match &envelope.message {
            Message::Voted {
                request_hash,
                vote,
                witness,
            } => {
                let active = self.cluster.node(at.node).transaction(id);
                if active.is_some_and(|active| active.request_hash() != *request_hash) {
                    return self.remark(format_args!("{at} runs another request of {}", name(id)));
                }
                if let Ok(Some(other)) = other_generation(&*self.cluster.table, &participant, *witness) {
                    let registered = other.registered;
                    return self.remark(format_args!("{at} drops the vote: the table knows {registered}"));
                }
                TransactionInput::Voted {
                    participant,
                    vote: vote.clone(),
                    witness: *witness,
                    promise: None,
                }
            }
            Message::Applied => TransactionInput::Applied { participant },
            &Message::Acknowledged { witness } => TransactionInput::Acknowledged { participant, witness },
            Message::Inquire {
                members,
                request_hash,
            } => return self.handle_inquiry(envelope, *request_hash, members),
            other => unreachable!("{other:?} is for a participant"),
        };
        self.step_transaction(at.node, id, input);
    }

    /// A participant in doubt inquires (R5, R6).
    fn handle_inquiry(&mut self, inquiry: &Envelope, request_hash: RequestHash, members: &Members) {
        let (node, id) = (inquiry.node.node, inquiry.transaction);
        let rules = self.cluster.rules(node, members);
        let answer = match coordinator::inquire(&rules, id, request_hash, members, Freshness::Confirmed) {
            Ok(InquiryStep::Answer(Decision::Commit)) => InquiryAnswer::Committed,
            Ok(InquiryStep::Answer(Decision::Abort(_))) => InquiryAnswer::Aborted,
            Ok(InquiryStep::Undecided) => InquiryAnswer::Undecided,
            Ok(InquiryStep::Adopt) => {
                self.report(node, id, TransactionEvent::Adopted(request_hash));
                let deadline = self.voting_deadline(node);
                self.start(
                    node,
                    Transaction::adopted(id, request_hash, members.clone(), deadline),
                );
                InquiryAnswer::Undecided
            }
            step @ (Ok(InquiryStep::ReadBarrier) | Err(_)) => unreachable!("{step:?}"),
        };
        self.send(
            inquiry.node,
            inquiry.member,
            id,
            Message::Answered { request_hash, answer },
        );
    }

    /// A node gets the result of its proposal.
    pub(super) fn handle_result(&mut self, node: usize, command: Command, result: CommandResult) {
        match (command, result) {
            (Command::Decide(proposal), CommandResult::Decided(record)) => {
                let id = proposal.transaction;
                // A proposal lacks a request hash only if an initiator aborts a transaction that the node did
                // not run.
                if proposal.request_hash == RequestHash::NONE {
                    self.answer(node, id, record.request_hash, Ok(record.decision.clone()));
                }
                match self.cluster.node(node).is_busy_with(id) {
                    true => self.handle_record(node, id, &record),
                    false => self.resume(node, id, &record),
                }
            }
            (Command::Decide(proposal), CommandResult::Superseded { participants }) => {
                let input = TransactionInput::PromisesSuperseded { participants };
                self.step_transaction(node, proposal.transaction, input);
            }
            // The run ends without a decision.
            (Command::Decide(proposal), CommandResult::Expired { .. }) => {
                self.cluster.node_mut(node).running.remove(&proposal.transaction);
            }
            (
                Command::Register {
                    participant,
                    registration,
                },
                result,
            ) => self.handle_registration_reply(Member::of(&participant), &registration, &result),
            (Command::Bind { key, binding, .. }, CommandResult::Bound(bound)) => {
                self.handle_binding(node, &key, &binding, &bound);
            }
            _ => {}
        }
    }

    fn handle_record(&mut self, node: usize, id: TransactionId, record: &DecisionRecord) {
        self.step_transaction(node, id, TransactionInput::DecisionRecorded(record.clone()));
        let running = self.cluster.node_mut(node).running.get_mut(&id);
        let conflicting = running.map(|running| take(&mut running.conflicting_requests));
        for asked in conflicting.unwrap_or_default() {
            self.answer(node, id, asked, recorded_answer(id, record.clone(), asked));
        }
    }

    fn start(&mut self, node: usize, (transaction, effects): (Transaction, Vec<TransactionEffect>)) {
        let running = RunningTransaction {
            transaction: transaction.clone(),
            operations: BTreeMap::new(),
            conflicting_requests: BTreeSet::new(),
        };
        self.cluster
            .node_mut(node)
            .running
            .insert(transaction.id(), running);
        self.report_move(node, None, &transaction);
        self.execute_transaction_effects(node, &transaction, effects);
    }

    fn step_transaction(&mut self, node: usize, id: TransactionId, input: TransactionInput) {
        let at = self.cluster.node(node).run;
        let Some(before) = self.cluster.node(node).transaction(id) else {
            return self.remark(format_args!("{at} does not run {}", name(id)));
        };
        let mut after = before.clone();
        let effects = after.step(input, self.environment.now(Process::Node(node)));
        if after != *before {
            let before = std::mem::replace(&mut self.running_mut(node, id).transaction, after.clone());
            if discriminant(before.phase()) != discriminant(after.phase()) {
                self.report_move(node, Some(before.phase()), &after);
            }
        }
        self.execute_transaction_effects(node, &after, effects);
    }

    /// Executes the effects in order.
    fn execute_transaction_effects(
        &mut self,
        node: usize,
        transaction: &Transaction,
        effects: Vec<TransactionEffect>,
    ) {
        let (id, hash) = (transaction.id(), transaction.request_hash());
        for effect in effects {
            match effect {
                TransactionEffect::Prepare {
                    participant,
                    operation,
                    ..
                } => {
                    let (member, sent) = (
                        Member::of(&participant),
                        &mut self.running_mut(node, id).operations,
                    );
                    sent.remove(&member);
                    sent.extend(operation.clone().map(|operation| (member, operation)));
                    self.send_prepare(node, transaction, member, operation);
                }
                TransactionEffect::Decide(proposal) => self.propose(node, Command::Decide(proposal)),
                TransactionEffect::Answer(decision) => self.answer(node, id, hash, Ok(decision)),
                TransactionEffect::AnswerMismatch { .. } => {
                    self.report(node, id, TransactionEvent::Mismatch(hash))
                }
                TransactionEffect::Deliver {
                    participant,
                    decision,
                } => self.send_decision(node, transaction, Member::of(&participant), &decision),
                TransactionEffect::RecordAcknowledged(command) => self.propose(node, command),
                TransactionEffect::Ignored(why) => self.report(node, id, TransactionEvent::Ignored(why)),
                TransactionEffect::Alarm(violation) => {
                    self.report(node, id, TransactionEvent::Alarm(&violation))
                }
            }
        }
    }

    fn send_prepare(
        &mut self,
        node: usize,
        transaction: &Transaction,
        to: Member,
        operation: Option<Operation>,
    ) {
        let TransactionPhase::Preparing { deadline, .. } = transaction.phase() else {
            unreachable!("Prepare sent outside the voting phase")
        };
        let message = Message::Prepare {
            members: transaction.members().clone(),
            request_hash: transaction.request_hash(),
            operation,
            remaining_ms: deadline
                .since(self.environment.now(Process::Node(node)))
                .as_millis() as u64,
        };
        self.send(self.cluster.node(node).run, to, transaction.id(), message);
    }

    fn send_decision(&mut self, node: usize, transaction: &Transaction, to: Member, decision: &Decision) {
        let request_hash = transaction.request_hash();
        let message = match decision {
            Decision::Commit => Message::Commit { request_hash },
            Decision::Abort(_) => Message::Abort { request_hash },
        };
        self.send(self.cluster.node(node).run, to, transaction.id(), message);
    }

    fn voting_deadline(&self, node: usize) -> Timestamp {
        self.environment.now(Process::Node(node)).after(VOTING_TIMEOUT)
    }

    fn running_mut(&mut self, node: usize, id: TransactionId) -> &mut RunningTransaction {
        let running = self.cluster.node_mut(node).running.get_mut(&id);
        running.expect("the node runs the transaction")
    }

    fn report_move(&mut self, node: usize, from: Option<&TransactionPhase>, transaction: &Transaction) {
        let (request_hash, to) = (transaction.request_hash(), transaction.phase());
        self.report(
            node,
            transaction.id(),
            TransactionEvent::Moved {
                request_hash,
                from,
                to,
            },
        );
    }

    pub(super) fn report(&mut self, node: usize, id: TransactionId, event: TransactionEvent<'_>) {
        self.emit(Event::Transaction(self.cluster.node(node).run, id, event));
    }
}
