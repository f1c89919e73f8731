//! The driver of coordinators and participants around the state machines of `unanimo-core`. Transcripts,
//! random schedules and the model all run it.
//!
//! A [`Cluster`] is plain data, which the model clones, compares and hashes. It has coordinator nodes, any of
//! which may act as leader, even two at the same time. One decision table stands for Raft: a proposal is
//! applied later, or lost with its leader. A participant has a journal, whose end a crash may lose, and a
//! resource manager.
//!
//! A [`Driver`] takes one step in a cluster, such as the delivery of a message, and executes the effects of
//! the state machines. It makes no choices. Its caller selects the next step and the answers of resource
//! managers, and has the network and the clocks: `world` follows a script, and `exhaustive` tries every
//! order. The driver reports all that happens as an [`Event`] to the caller's [`Environment`], which passes
//! it on to the network, the `invariants`, the `coverage` and a [`Transcript`].

// Three test programs include this module, and each uses a part of it.
#![allow(dead_code, unused_imports)]

mod coordinator;
mod event;
mod journal;
mod keys;
mod message;
mod names;
mod participant;
mod recovery;
mod registration;
mod resource;
mod shared;
mod transcript;

use std::fmt;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use unanimo_core::table::{Command, DecisionRecord, DecisionTable, View as _};
use unanimo_core::{Timestamp, TransactionId};

pub(crate) use coordinator::{Node, Submission};
pub(crate) use event::{BranchEvent, Event, TransactionEvent};
pub(crate) use message::{Envelope, InquiryAnswer, Message};
pub(crate) use names::{Member, NodeRun, Process, name};
pub(crate) use participant::{Participant, ParticipantState};
pub(crate) use resource::{Work, WorkResult};
pub(crate) use shared::Shared;
pub(crate) use transcript::Transcript;

/// A command that a node has proposed, and that the table has not applied yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Proposal {
    pub(crate) by: NodeRun,
    pub(crate) command: Command,
}

/// The state of all nodes and participants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Cluster {
    /// The table, as replicated on a quorum.
    pub(crate) table: Shared<DecisionTable>,
    /// Oldest first.
    pub(crate) proposals: Shared<Vec<Proposal>>,
    nodes: Shared<Vec<Shared<Node>>>,
    participants: Shared<Vec<Shared<Participant>>>,
}

impl Cluster {
    /// A cluster with an empty table, in which every process runs.
    pub(crate) fn new(nodes: usize, participants: usize) -> Self {
        Self {
            table: Shared::default(),
            proposals: Shared::default(),
            nodes: Shared::new((1..=nodes).map(Node::new).map(Shared::new).collect()),
            participants: Shared::new(vec![Shared::new(Participant::new()); participants]),
        }
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().map(|node| &**node)
    }

    /// The node `c1`, `c2` and so on.
    pub(crate) fn node(&self, number: usize) -> &Node {
        &self.nodes[number - 1]
    }

    fn node_mut(&mut self, number: usize) -> &mut Node {
        &mut self.nodes[number - 1]
    }

    pub(crate) fn participants(&self) -> impl Iterator<Item = (Member, &Participant)> {
        (1..).map(Member).zip(self.participants.iter().map(|one| &**one))
    }

    pub(crate) fn participant(&self, member: Member) -> &Participant {
        &self.participants[member.0 - 1]
    }

    pub(crate) fn participant_mut(&mut self, member: Member) -> &mut Participant {
        &mut self.participants[member.0 - 1]
    }

    /// Whether the node is up, and has not restarted since this run began.
    pub(crate) fn is_running(&self, run: NodeRun) -> bool {
        let node = self.node(run.node);
        node.is_up && node.run == run
    }

    pub(crate) fn record(&self, id: TransactionId) -> Option<&DecisionRecord> {
        self.table.records().get(&id)
    }

    pub(crate) fn has_closed(&self, id: TransactionId) -> bool {
        let Ok(horizon) = self.table.horizon();
        horizon.has_closed(id)
    }

    /// Drops what only a transcript shows, so that it does not multiply the states of the model: transactions
    /// that have ended at a node, and the order and the duplicates among all that is pending.
    pub(crate) fn normalize(&mut self) {
        if self.proposals.len() > 1 {
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            let key = |proposal: &Proposal| hasher.hash_one(proposal);
            if !self.proposals.is_sorted_by(|a, b| key(a) < key(b)) {
                self.proposals.sort_by_cached_key(key);
                self.proposals.dedup();
            }
        }
        for number in 1..=self.nodes.len() {
            if self.node(number).running.values().any(|run| run.has_ended()) {
                self.node_mut(number).running.retain(|_, run| !run.has_ended());
            }
        }
        for member in (1..=self.participants.len()).map(Member) {
            let Participant { calls, resource, .. } = self.participant(member);
            if !calls.is_sorted_by(|a, b| a < b) || !resource.working.is_sorted() {
                let participant = self.participant_mut(member);
                participant.calls.sort();
                participant.calls.dedup();
                participant.resource.working.sort();
            }
        }
    }
}

/// What surrounds a cluster.
pub(crate) trait Environment {
    /// The wall clock of a process.
    fn now(&self, process: Process) -> Timestamp;

    /// Receives an event while it happens, so `cluster` may be in the middle of a step. The message of an
    /// [`Event::Sent`] is in flight from then on.
    fn observe(&mut self, cluster: &Cluster, event: &Event<'_>);
}

/// Takes steps in a cluster.
pub(crate) struct Driver<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) environment: &'a mut dyn Environment,
}

impl Driver<'_> {
    /// A message arrives, unless its receiver is away.
    pub(crate) fn deliver(&mut self, envelope: &Envelope) {
        let is_for_node = envelope.message.is_for_node();
        let absence = match self.cluster.participant(envelope.member).state {
            _ if is_for_node => {
                (!self.cluster.is_running(envelope.node)).then_some("that run of the node has ended")
            }
            ParticipantState::Serving => None,
            ParticipantState::Recovering => Some("it is recovering"),
            ParticipantState::Down => Some("it is down"),
        };
        if let Some(why) = absence {
            return self.emit(Event::Undeliverable(envelope, why));
        }
        self.emit(Event::Delivered(envelope));
        match is_for_node {
            true => self.deliver_to_node(envelope),
            false => self.deliver_to_participant(envelope),
        }
    }

    pub(crate) fn send(
        &mut self,
        node: NodeRun,
        member: Member,
        transaction: TransactionId,
        message: Message,
    ) {
        self.emit(Event::Sent(&Envelope {
            node,
            member,
            transaction,
            message,
        }));
    }

    pub(crate) fn propose(&mut self, node: usize, command: Command) {
        let by = self.cluster.node(node).run;
        let proposal = Proposal { by, command };
        self.emit(Event::Proposed(&proposal));
        self.cluster.proposals.push(proposal);
    }

    /// The table applies a proposal. Its proposer gets the result, unless that node has crashed since.
    pub(crate) fn apply(&mut self, index: usize) {
        let proposal = self.cluster.proposals.remove(index);
        let before = self.cluster.table.clone();
        let result = self.cluster.table.apply(&proposal.command);
        self.emit(Event::Applied {
            proposal: &proposal,
            result: &result,
            before: &before,
        });
        if self.cluster.is_running(proposal.by) {
            self.handle_result(proposal.by.node, proposal.command, result);
        }
    }

    pub(crate) fn lose_proposal(&mut self, index: usize) {
        let proposal = self.cluster.proposals.remove(index);
        self.emit(Event::ProposalLost(&proposal));
    }

    pub(crate) fn remark(&mut self, text: fmt::Arguments<'_>) {
        self.emit(Event::Remark(text));
    }

    fn emit(&mut self, event: Event<'_>) {
        self.environment.observe(self.cluster, &event);
    }
}
