//! Models Raft: one decision table, and proposals that are applied later or lost with their leader.

use unanimo_core::table::{Command, CommandResult, DecisionTable};

use super::names::NodeRun;

/// A proposal in flight.
#[derive(Clone, Debug)]
pub(crate) struct Proposal {
    pub(crate) by: NodeRun,
    pub(crate) command: Command,
}

/// The table and the proposals in flight.
#[derive(Clone, Debug, Default)]
pub(crate) struct Raft {
    table: DecisionTable,
    pending: Vec<Proposal>,
}

impl Raft {
    /// The table, as replicated on a quorum.
    pub(crate) fn table(&self) -> &DecisionTable {
        &self.table
    }

    /// Proposals, oldest first.
    pub(crate) fn pending(&self) -> &[Proposal] {
        &self.pending
    }

    pub(crate) fn propose(&mut self, by: NodeRun, command: Command) {
        self.pending.push(Proposal { by, command });
    }

    /// Commits and applies one proposal.
    pub(crate) fn apply(&mut self, index: usize) -> (Proposal, CommandResult) {
        let proposal = self.pending.remove(index);
        let applied = self.table.apply(&proposal.command);
        (proposal, applied)
    }

    pub(crate) fn lose(&mut self, index: usize) -> Proposal {
        self.pending.remove(index)
    }
}
