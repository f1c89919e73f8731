//! A state of the model, and access to its parts.

use std::collections::BTreeSet;
use std::sync::Arc;

use unanimo_core::table::{Command, DecisionTable, View as _};

use super::Protocol;
use super::coordinator::Node;
use super::message::{Envelope, MemberVote, Message};
use super::names::MEMBERS;
use super::participant::Member;
use super::rule::{Facts, Rule};

/// The faults that may still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Faults {
    pub(crate) crashes: u8,
    pub(crate) lost_processes: u8,
    pub(crate) leader_changes: u8,
    pub(crate) old_copies: u8,
    pub(crate) rollbacks: u8,
}

/// A proposal in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PendingProposal {
    pub(crate) by: u8,
    pub(crate) command: Command,
}

/// Models Raft: one table, and proposals that are applied later or lost with their leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Raft {
    pub(crate) table: DecisionTable,
    pub(crate) pending: Vec<PendingProposal>,
}

impl Raft {
    /// Adds a proposal. The list stays sorted, so that the order of arrival does not multiply states.
    fn propose(&mut self, by: u8, command: Command) {
        let proposed = PendingProposal { by, command };
        if !self.pending.contains(&proposed) {
            self.pending.push(proposed);
            self.pending
                .sort_by_cached_key(|proposed| format!("{proposed:?}"));
        }
    }
}

/// A state of the model. It shares unchanged parts with its predecessor states.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) raft: Arc<Raft>,
    pub(crate) nodes: [Arc<Node>; 2],
    pub(crate) members: [Arc<Member>; MEMBERS],
    pub(crate) network: Arc<BTreeSet<Envelope>>,
    pub(crate) facts: Arc<Facts>,
    pub(crate) faults: Faults,
    pub(crate) renewals_left: u8,
}

impl State {
    pub(crate) fn node(&self, number: u8) -> &Node {
        &self.nodes[usize::from(number)]
    }

    pub(crate) fn node_mut(&mut self, number: u8) -> &mut Node {
        Arc::make_mut(&mut self.nodes[usize::from(number)])
    }

    pub(crate) fn member(&self, number: u8) -> &Member {
        &self.members[usize::from(number)]
    }

    pub(crate) fn member_mut(&mut self, number: u8) -> &mut Member {
        Arc::make_mut(&mut self.members[usize::from(number)])
    }

    pub(crate) fn raft_mut(&mut self) -> &mut Raft {
        Arc::make_mut(&mut self.raft)
    }

    pub(crate) fn send(&mut self, envelope: Envelope) {
        if !self.network.contains(&envelope) {
            Arc::make_mut(&mut self.network).insert(envelope);
        }
    }

    pub(crate) fn propose(&mut self, by: u8, command: Command) {
        self.raft_mut().propose(by, command);
    }

    pub(crate) fn record_violation(&mut self, rule: Rule, how: &'static str) {
        Arc::make_mut(&mut self.facts).broken.entry(rule).or_insert(how);
    }

    pub(crate) fn has_closed(&self, model: &Protocol, transaction: u8) -> bool {
        let Ok(horizon) = self.raft.table.horizon();
        horizon.has_closed(model.names.id(transaction))
    }

    /// Whether this request commits; `None` while it is undecided. A transaction that is closed without a
    /// decision never commits.
    pub(crate) fn commits(&self, model: &Protocol, transaction: u8, request: u8) -> Option<bool> {
        match self.facts.decided.get(&transaction) {
            Some(outcome) => Some(outcome.commits(request)),
            None => self.has_closed(model, transaction).then_some(false),
        }
    }

    /// Whether `member` has ever sent the vote `wanted` for `request`.
    pub(crate) fn has_voted(&self, member: u8, request: u8, wanted: MemberVote) -> bool {
        self.network.iter().any(|envelope| {
            let is_wanted_vote = matches!(envelope.message, Message::Voted { request: asked, vote, .. }
                if asked == request && vote == wanted);
            is_wanted_vote && envelope.member == member
        })
    }
}
