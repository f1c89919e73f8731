//! Access to the replicated table: reads from this node's replica, and proposals, which are batched into Raft
//! entries.

use std::sync::Arc;

use futures::{FutureExt as _, TryFutureExt as _};
use unanimo_core::table::{Command, CommandResult, DecisionRecord, Horizon, Proposal, RegistryEntry};
use unanimo_core::{Members, ParticipantId, TransactionId};
use unanimo_transport::Clock;

use super::proposer::Proposer;
use super::recent_decisions::RecentDecisions;
use crate::driver::DriverError;
use crate::driver::tasks::DriverTasks;
use crate::raft::Replica;

/// The result of a proposed decision.
pub(in crate::driver) enum ProposalOutcome {
    Record(DecisionRecord),
    Superseded(Members),
    Expired { watermark: TransactionId },
}

pub(in crate::driver) struct ReplicatedTable {
    replica: Replica,
    proposer: Proposer,
    recent_decisions: Arc<RecentDecisions>,
    clock: Arc<dyn Clock>,
}

impl ReplicatedTable {
    /// Starts the proposer.
    pub(super) fn start(
        replica: Replica,
        tasks: &DriverTasks,
        recent_decisions: Arc<RecentDecisions>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            proposer: Proposer::start(replica.clone(), tasks),
            replica,
            recent_decisions,
            clock,
        }
    }

    pub(in crate::driver) fn record(
        &self,
        transaction: TransactionId,
    ) -> Result<Option<DecisionRecord>, DriverError> {
        self.replica.record(transaction).map_err(DriverError::storage)
    }

    pub(in crate::driver) fn registration(
        &self,
        participant: &ParticipantId,
    ) -> Result<Option<Arc<RegistryEntry>>, DriverError> {
        self.replica
            .registration(participant)
            .map_err(DriverError::storage)
    }

    pub(in crate::driver) fn horizon(&self) -> Result<Horizon, DriverError> {
        self.replica.horizon().map_err(DriverError::storage)
    }

    pub(in crate::driver) async fn barrier(&self) -> Result<(), DriverError> {
        self.replica.read_barrier().await.map_err(DriverError::from)
    }

    pub(in crate::driver) fn propose(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<CommandResult, DriverError>> + Send + use<> {
        self.proposer.propose(command).map_err(DriverError::from)
    }

    /// Proposes a command that may linger, and returns when it is applied or lost.
    pub(in crate::driver) fn propose_lazily(
        &self,
        command: Command,
    ) -> impl Future<Output = ()> + Send + use<> {
        self.proposer.propose_lazily(command)
    }

    /// Like [`decide`](super::DriverState::decide), but skips the check against a lost cluster's decision,
    /// because an operator is responsible for the proposal.
    pub(in crate::driver) fn record_decision(
        &self,
        proposal: Proposal,
    ) -> impl Future<Output = Result<ProposalOutcome, DriverError>> + Send + use<> {
        let (ours, decided_at) = (proposal.decision.clone(), proposal.decided_at);
        let proposed = self.proposer.propose(Command::Decide(proposal));
        let (recent, clock) = (Arc::clone(&self.recent_decisions), Arc::clone(&self.clock));
        proposed.map(move |applied| match applied? {
            CommandResult::Decided(record) => {
                if (&record.decision, record.decided_at) == (&ours, decided_at) {
                    crate::metrics::count_decision(&ours);
                    recent.count(clock.now(), &ours);
                }
                Ok(ProposalOutcome::Record(record))
            }
            CommandResult::Superseded { participants } => Ok(ProposalOutcome::Superseded(participants)),
            CommandResult::Expired { watermark } => Ok(ProposalOutcome::Expired { watermark }),
            other => unreachable!("unexpected result of a proposed decision: {other:?}"),
        })
    }
}
