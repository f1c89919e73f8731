//! The coordinator's driver around [`Transaction`], at any node that acts as leader, even a deposed one.

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::coordinator::{
    self, AbortStep, ClusterClock, CommitRequest, CommitStep, Freshness, InquiryStep, Node, OutcomeStep,
    Refusal, recorded_answer,
};
use unanimo_core::table::{
    Addresses, Command, CommandResult, DecisionRecord, DecisionTable, RegistryEntry, Witness,
};
use unanimo_core::{
    Decision, Limits, Members, Operation, ParticipantId, Request, RequestHash, Timestamp, Transaction,
    TransactionEffect, TransactionId, TransactionInput, TransactionPhase,
};

use super::World;
use super::event::Event;
use super::keys::KeyedRequest;
use super::message::{Address, Envelope, InquiryAnswer, Message};
use super::names::{NodeRun, transaction_name};

const VOTING_TIMEOUT: Duration = Duration::from_millis(1000);

/// A transaction that a leader runs, with the data of its driver.
#[derive(Clone, Debug)]
pub(crate) struct RunningTransaction {
    pub(crate) transaction: Transaction,
    operations: BTreeMap<ParticipantId, Operation>,
    /// Other requests under the same id. They wait for the decision: until then either request may commit, so
    /// the leader cannot report a mismatch (R12).
    conflicting_requests: Vec<RequestHash>,
}

impl RunningTransaction {
    fn has_ended(&self) -> bool {
        matches!(self.transaction.phase(), TransactionPhase::Ended { .. })
    }
}

/// One node. Its whole state is volatile.
#[derive(Clone, Debug)]
pub(crate) struct Coordinator {
    pub(crate) node_run: NodeRun,
    pub(crate) up: bool,
    pub(crate) now: Timestamp,
    /// Its monotonic clock.
    pub(crate) uptime: Duration,
    pub(crate) cluster_clock: ClusterClock,
    pub(crate) running: BTreeMap<TransactionId, RunningTransaction>,
    /// Requests that wait for the binding of their key.
    pub(crate) awaiting_binding: Vec<KeyedRequest>,
}

impl Coordinator {
    pub(crate) fn new(node: usize) -> Self {
        Self {
            node_run: NodeRun { node, run: 1 },
            up: true,
            now: Timestamp::from_unix_ms(0),
            uptime: Duration::ZERO,
            cluster_clock: ClusterClock::default(),
            running: BTreeMap::new(),
            awaiting_binding: Vec::new(),
        }
    }
}

/// Exposes a node's state to the `coordinator` rules. The node never refuses an id for a timestamp too far in
/// the future.
pub(super) struct Rules<'a> {
    table: &'a DecisionTable,
    running: &'a BTreeMap<TransactionId, RunningTransaction>,
}

impl<'a> Rules<'a> {
    pub(super) fn new(table: &'a DecisionTable, node: &'a Coordinator) -> Self {
        let running = &node.running;
        Self { table, running }
    }
}

impl Node for Rules<'_> {
    type Table = DecisionTable;
    type Error = Refusal;

    fn table(&self) -> &DecisionTable {
        self.table
    }

    fn is_active(&self, transaction: TransactionId) -> bool {
        self.running.contains_key(&transaction)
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

impl World {
    /// An initiator submits a request. A `blind` leader does not read the table first, which models a deposed
    /// leader with a stale replica.
    pub(crate) fn submit(&mut self, node: usize, id: TransactionId, request: &Request, blind: bool) {
        let asked = CommitRequest::one_shot(id, request);
        self.join_or_start(node, &asked, request.branches().clone(), blind);
    }

    /// An initiator commits an interactive transaction.
    pub(crate) fn commit(&mut self, node: usize, id: TransactionId, members: Members) {
        let receipts = unanimo_core::Receipts::new();
        let asked = CommitRequest::interactive(id, &members, &receipts);
        self.join_or_start(node, &asked, BTreeMap::new(), false);
    }

    fn join_or_start(
        &mut self,
        node: usize,
        request: &CommitRequest<'_>,
        operations: BTreeMap<ParticipantId, Operation>,
        blind: bool,
    ) {
        let (id, hash) = (request.transaction, request.request_hash);
        let node_run = self.coordinator(node).node_run;
        self.names.learn(id, hash);
        let nothing = DecisionTable::new();
        let rules = Rules::new(
            if blind { &nothing } else { self.raft.table() },
            self.coordinator(node),
        );
        match coordinator::commit(&rules, request, Freshness::Applied) {
            Ok(CommitStep::Answer(decision)) => return self.answer(node_run, id, hash, Ok(decision)),
            Err(refusal) => return self.answer(node_run, id, hash, Err(refusal)),
            // The rules request a read barrier if a member is unregistered. The world skips the barrier,
            // because scripts register members only where generations matter.
            Ok(CommitStep::JoinOrStart | CommitStep::ReadBarrier) => {}
        }
        if let Some(running) = self.coordinator_mut(node).running.get_mut(&id) {
            if running.transaction.request_hash() == hash {
                return self.remark(format!("{node_run} is running {} already", transaction_name(id)));
            }
            running.conflicting_requests.push(hash);
            let name = self.names.request(id, hash);
            return self.remark(format!(
                "{node_run} keeps {name} waiting: it runs another request of that id"
            ));
        }
        let deadline = self.coordinator(node).now.after(VOTING_TIMEOUT);
        let (transaction, effects) = request.start(deadline);
        self.start(node, transaction, operations, effects);
    }

    fn answer(
        &mut self,
        at: NodeRun,
        transaction: TransactionId,
        asked: RequestHash,
        answer: Result<Decision, Refusal>,
    ) {
        self.record_event(match answer {
            Ok(decision) => Event::OutcomeReported {
                at,
                transaction,
                request_hash: asked,
                decision,
            },
            Err(Refusal::Mismatch { .. }) => Event::MismatchReported {
                at,
                transaction,
                request_hash: asked,
            },
            Err(Refusal::Expired { .. }) => Event::Remark(format!(
                "{at} → initiator {} Expired",
                transaction_name(transaction)
            )),
            Err(refusal) => unreachable!("{refusal:?}"),
        });
    }

    /// A copy of the table with all these members registered. The rules refuse transactions of unknown
    /// participants, and scripts register members only where generations matter.
    pub(super) fn table_with(&self, members: &Members) -> DecisionTable {
        let mut table = self.raft.table().clone();
        for participant in members {
            // If the participant has already registered, this registration is outdated and has no effect.
            let registration = RegistryEntry {
                addresses: Addresses::One(participant.to_string()),
                witness: Witness::default(),
            };
            table.apply(&Command::Register {
                participant: participant.clone(),
                registration,
            });
        }
        table
    }

    /// The initiator requests an abort, and names the members that it knows.
    pub(crate) fn request_abort(&mut self, node: usize, id: TransactionId, members: Members) {
        let (now, at) = (self.coordinator(node).now, self.coordinator(node).node_run);
        self.record_event(Event::AbortRequested { at, transaction: id });
        let table = self.table_with(&members);
        let rules = Rules::new(&table, self.coordinator(node));
        match coordinator::abort(&rules, id, &members, now, Freshness::Confirmed) {
            Ok(AbortStep::Answer(decision)) => {
                let record = table.records().get(&id);
                let decided = record.map_or(RequestHash::NONE, |record| record.request_hash);
                self.answer(at, id, decided, Ok(decision));
            }
            Ok(AbortStep::AbortActive) => self.step_transaction(node, id, TransactionInput::AbortRequested),
            Ok(AbortStep::Decide(proposal)) => self.propose(at, Command::Decide(proposal)),
            step @ (Ok(AbortStep::ReadBarrier) | Err(_)) => unreachable!("{step:?}"),
        }
    }

    /// The initiator queries the outcome. A read barrier always succeeds and changes no data, because all
    /// nodes read one table.
    pub(crate) fn query_outcome(&mut self, node: usize, id: TransactionId) {
        let (at, name) = (self.coordinator(node).node_run, transaction_name(id));
        let mut freshness = Freshness::Applied;
        let answer = loop {
            let rules = Rules::new(self.raft.table(), self.coordinator(node));
            match coordinator::outcome(&rules, id, freshness) {
                Ok(OutcomeStep::Answer(decision)) => break decision.to_string(),
                Ok(OutcomeStep::ReadBarrier) if freshness == Freshness::Applied => {
                    self.remark(format!("{at} passes a read barrier"));
                    freshness = Freshness::Confirmed;
                }
                Ok(OutcomeStep::Undecided) => break "Undecided".to_owned(),
                Err(Refusal::Expired { .. }) => break "Expired".to_owned(),
                step @ (Ok(OutcomeStep::ReadBarrier) | Err(_)) => unreachable!("{step:?}"),
            }
        };
        self.remark(format!("{at} → initiator {name} {answer}"));
    }

    /// The voting deadline passes by this leader's clock.
    pub(crate) fn fire_deadline(&mut self, node: usize, id: TransactionId) {
        let at = self.coordinator(node).node_run;
        self.record_event(Event::DeadlineFired { at, transaction: id });
        self.step_transaction(node, id, TransactionInput::TimerFired);
    }

    /// A leader reads the record of a transaction that it runs.
    pub(crate) fn read(&mut self, node: usize, id: TransactionId) {
        match self.raft.table().records().get(&id).cloned() {
            Some(record) => self.handle_decision_record(node, id, record),
            None => self.remark(format!("table holds nothing of {}", transaction_name(id))),
        }
    }

    /// A leader retries its unanswered calls.
    pub(crate) fn resend(&mut self, node: usize, id: TransactionId) {
        let Some(running) = self.coordinator(node).running.get(&id).cloned() else {
            return self.remark(format!("c{node} does not run {}", transaction_name(id)));
        };
        match running.transaction.phase() {
            TransactionPhase::Preparing { tally, .. } => {
                for participant in tally.missing() {
                    self.send_prepare(node, id, participant);
                }
            }
            TransactionPhase::Completing {
                decision,
                unacknowledged,
            } => {
                for participant in unacknowledged {
                    self.send_decision(node, id, participant.clone(), decision.clone());
                }
            }
            TransactionPhase::Deciding { .. } | TransactionPhase::Ended { .. } => {}
        }
    }

    /// A new leader resumes every decided transaction that has not ended.
    pub(crate) fn take_over(&mut self, node: usize) {
        let records = self.raft.table().records().clone();
        for (id, record) in records {
            self.resume(node, id, record);
        }
    }

    /// Delivers a recorded decision, unless the node is running the transaction.
    fn resume(&mut self, node: usize, id: TransactionId, record: DecisionRecord) {
        // This node may have run and ended a different request under the same id. That must not block
        // delivery of the recorded decision.
        let running = self.coordinator(node).running.get(&id);
        let busy = running.is_some_and(|running| !running.has_ended());
        if record.is_ended() || busy {
            return;
        }
        let (transaction, effects) = Transaction::resumed(id, record);
        self.start(node, transaction, BTreeMap::new(), effects);
    }

    /// A participant in doubt inquires (R5, R6).
    fn handle_inquiry(
        &mut self,
        node: usize,
        inquirer: Address,
        id: TransactionId,
        hash: RequestHash,
        members: Members,
    ) {
        let table = self.table_with(&members);
        let rules = Rules::new(&table, self.coordinator(node));
        let answer = match coordinator::inquire(&rules, id, hash, &members, Freshness::Confirmed) {
            Ok(InquiryStep::Answer(Decision::Commit)) => InquiryAnswer::Committed,
            Ok(InquiryStep::Answer(Decision::Abort(_))) => InquiryAnswer::Aborted,
            Ok(InquiryStep::Undecided) => InquiryAnswer::Undecided,
            Ok(InquiryStep::Adopt) => {
                let at = self.coordinator(node).node_run;
                self.record_event(Event::Adopted {
                    at,
                    transaction: id,
                    request_hash: hash,
                });
                let deadline = self.coordinator(node).now.after(VOTING_TIMEOUT);
                let (transaction, effects) = Transaction::adopted(id, hash, members, deadline);
                self.start(node, transaction, BTreeMap::new(), effects);
                InquiryAnswer::Undecided
            }
            step @ (Ok(InquiryStep::ReadBarrier) | Err(_)) => unreachable!("{step:?}"),
        };
        let message = Message::Answered {
            request_hash: hash,
            answer,
        };
        self.send_from(node, inquirer, id, message);
    }

    /// A participant registers.
    pub(crate) fn register(&mut self, number: usize, node: usize, address: String) {
        let participant = super::names::participant(number);
        let witness = self.participant(&participant).start;
        let node_run = self.coordinator(node).node_run;
        let addresses = Addresses::One(address);
        let registration = RegistryEntry { addresses, witness };
        self.propose(
            node_run,
            Command::Register {
                participant,
                registration,
            },
        );
    }

    pub(crate) fn deliver_to_coordinator(&mut self, node: usize, envelope: Envelope) {
        let id = envelope.transaction;
        let Address::Participant(participant) = envelope.from.clone() else {
            unreachable!("coordinators exchange no messages")
        };
        match envelope.message {
            Message::Voted { vote, witness, .. } => {
                let input = TransactionInput::Voted {
                    participant,
                    vote,
                    witness,
                    promise: None,
                };
                self.step_transaction(node, id, input);
            }
            Message::Acknowledged { witness } => {
                let input = TransactionInput::Acknowledged { participant, witness };
                self.step_transaction(node, id, input);
            }
            Message::Inquire {
                members,
                request_hash,
            } => {
                self.handle_inquiry(node, envelope.from, id, request_hash, members);
            }
            Message::Prepare { .. }
            | Message::Commit { .. }
            | Message::Abort { .. }
            | Message::Answered { .. } => {
                unreachable!("message for a participant delivered to a coordinator")
            }
        }
    }

    /// Passes the result of an applied proposal to its proposer, unless that node has crashed since.
    pub(crate) fn receive_result(&mut self, by: NodeRun, command: &Command, applied: CommandResult) {
        let coordinator = self.coordinator(by.node);
        if !coordinator.up || coordinator.node_run != by {
            return;
        }
        match (command, applied) {
            // A proposal lacks a request hash only if an initiator aborts a transaction that the node did not
            // run.
            (Command::Decide(proposal), CommandResult::Decided(record))
                if proposal.request_hash == RequestHash::NONE =>
            {
                let id = proposal.transaction;
                self.answer(by, id, record.request_hash, Ok(record.decision.clone()));
                self.resume(by.node, id, record);
            }
            (Command::Decide(proposal), CommandResult::Decided(record)) => {
                self.handle_decision_record(by.node, proposal.transaction, record);
            }
            (Command::Decide(proposal), CommandResult::Superseded { participants }) => {
                if let Some(running) = self
                    .coordinator_mut(by.node)
                    .running
                    .get_mut(&proposal.transaction)
                {
                    // The votes of these members are requested again, without their operations.
                    running
                        .operations
                        .retain(|member, _| !participants.contains(member));
                }
                let input = TransactionInput::PromisesSuperseded { participants };
                self.step_transaction(by.node, proposal.transaction, input);
            }
            (
                Command::Register {
                    participant,
                    registration,
                },
                CommandResult::Registered,
            ) => self.confirm_registration(participant, registration.witness.generation),
            (Command::Bind { binding, .. }, CommandResult::Bound(bound)) => {
                self.handle_binding(by.node, binding.transaction, &bound);
            }
            _ => {}
        }
    }

    fn handle_decision_record(&mut self, node: usize, id: TransactionId, record: DecisionRecord) {
        self.step_transaction(node, id, TransactionInput::DecisionRecorded(record.clone()));
        let at = self.coordinator(node).node_run;
        let running = self.coordinator_mut(node).running.get_mut(&id);
        for conflicting in running
            .map(|running| std::mem::take(&mut running.conflicting_requests))
            .unwrap_or_default()
        {
            self.answer(
                at,
                id,
                conflicting,
                recorded_answer(id, record.clone(), conflicting),
            );
        }
    }

    fn start(
        &mut self,
        node: usize,
        transaction: Transaction,
        operations: BTreeMap<ParticipantId, Operation>,
        effects: Vec<TransactionEffect>,
    ) {
        let id = transaction.id();
        self.record_event(Event::TransactionMoved {
            at: self.coordinator(node).node_run,
            transaction: id,
            request_hash: transaction.request_hash(),
            from: None,
            to: transaction.phase().clone(),
        });
        let running = RunningTransaction {
            transaction,
            operations,
            conflicting_requests: Vec::new(),
        };
        self.coordinator_mut(node).running.insert(id, running);
        self.execute_transaction_effects(node, id, effects);
    }

    fn step_transaction(&mut self, node: usize, id: TransactionId, input: TransactionInput) {
        let (now, at) = (self.coordinator(node).now, self.coordinator(node).node_run);
        let Some(running) = self.coordinator_mut(node).running.get_mut(&id) else {
            return self.remark(format!("{at} does not run {}", transaction_name(id)));
        };
        let from = running.transaction.phase().clone();
        let effects = running.transaction.step(input, now);
        let to = running.transaction.phase().clone();
        let request_hash = running.transaction.request_hash();
        if from.to_string() != to.to_string() {
            self.record_event(Event::TransactionMoved {
                at,
                transaction: id,
                request_hash,
                from: Some(from),
                to,
            });
        }
        self.execute_transaction_effects(node, id, effects);
    }

    /// Executes the effects in order.
    fn execute_transaction_effects(
        &mut self,
        node: usize,
        id: TransactionId,
        effects: Vec<TransactionEffect>,
    ) {
        let at = self.coordinator(node).node_run;
        for effect in effects {
            let request_hash = self.coordinator(node).running[&id].transaction.request_hash();
            match effect {
                TransactionEffect::Prepare { participant, .. } => self.send_prepare(node, id, participant),
                TransactionEffect::Decide(proposal) => self.propose(at, Command::Decide(proposal)),
                TransactionEffect::Answer(decision) => self.record_event(Event::OutcomeReported {
                    at,
                    transaction: id,
                    request_hash,
                    decision,
                }),
                TransactionEffect::AnswerMismatch { .. } => self.record_event(Event::MismatchReported {
                    at,
                    transaction: id,
                    request_hash,
                }),
                TransactionEffect::Deliver {
                    participant,
                    decision,
                } => self.send_decision(node, id, participant, decision),
                TransactionEffect::RecordAcknowledged(command) => self.propose(at, command),
                TransactionEffect::Ignored(why) => self.record_event(Event::TransactionIgnored {
                    at,
                    transaction: id,
                    why,
                }),
                TransactionEffect::Alarm(violation) => self.record_event(Event::TransactionAlarmed {
                    at,
                    transaction: id,
                    violation,
                }),
            }
        }
    }

    pub(super) fn propose(&mut self, by: NodeRun, command: Command) {
        self.record_event(Event::Proposed {
            by,
            command: command.clone(),
        });
        self.raft.propose(by, command);
    }

    fn send_prepare(&mut self, node: usize, id: TransactionId, participant: ParticipantId) {
        let coordinator = self.coordinator(node);
        let running = &coordinator.running[&id];
        let TransactionPhase::Preparing { deadline, .. } = running.transaction.phase() else {
            unreachable!("Prepare sent outside the voting phase")
        };
        let message = Message::Prepare {
            members: running.transaction.members().clone(),
            request_hash: running.transaction.request_hash(),
            operation: running.operations.get(&participant).cloned(),
            // A duration, so that the clocks of two nodes may differ (R8).
            remaining_ms: deadline.since(coordinator.now).as_millis() as u64,
        };
        self.send_from(node, Address::Participant(participant), id, message);
    }

    fn send_decision(
        &mut self,
        node: usize,
        id: TransactionId,
        participant: ParticipantId,
        decision: Decision,
    ) {
        let request_hash = self.coordinator(node).running[&id].transaction.request_hash();
        let message = match decision {
            Decision::Commit => Message::Commit { request_hash },
            Decision::Abort(_) => Message::Abort { request_hash },
        };
        self.send_from(node, Address::Participant(participant), id, message);
    }

    fn send_from(&mut self, node: usize, to: Address, transaction: TransactionId, message: Message) {
        let from = Address::Coordinator(self.coordinator(node).node_run);
        self.send(Envelope {
            from,
            to,
            transaction,
            message,
        });
    }
}
