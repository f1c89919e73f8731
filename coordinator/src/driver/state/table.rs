//! Access to the replicated table.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, TryFutureExt as _, future};
use unanimo_core::table::{Command, CommandResult, DecisionRecord, Horizon, Proposal, RegistryEntry};
use unanimo_core::{Members, ParticipantId, PromiseReports, TransactionId};

use super::DriverState;
use crate::driver::DriverError;

/// The result of a proposed decision.
pub(in crate::driver) enum ProposalOutcome {
    Record(DecisionRecord),
    Superseded(Members),
    Expired { watermark: TransactionId },
}

impl DriverState {
    /// The term in which this node leads and is ready.
    pub(in crate::driver) fn leader_term(&self) -> Result<u64, DriverError> {
        (*self.ready.borrow()).ok_or(DriverError::NotLeader)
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

    /// Proposes a decision, which may linger to be batched. Returns the recorded decision, which may be an earlier one (R1), the members
    /// that have to vote again (R11), or the watermark that has closed the transaction (R7). `reports` has what the members have reported
    /// with their votes.
    pub(in crate::driver) fn decide(
        &self,
        proposal: Proposal,
        reports: &PromiseReports,
        linger: Duration,
    ) -> impl Future<Output = Result<ProposalOutcome, DriverError>> + Send + use<> {
        match self.check_decision(&proposal, reports) {
            Ok(()) => self.record_decision(proposal, linger).left_future(),
            Err(error) => future::err(error).right_future(),
        }
    }

    /// Like [`decide`](Self::decide), but skips the check against a lost cluster's decision, because an operator is responsible for the
    /// proposal.
    pub(in crate::driver) fn record_decision(
        &self,
        proposal: Proposal,
        linger: Duration,
    ) -> impl Future<Output = Result<ProposalOutcome, DriverError>> + Send + use<> {
        let (ours, decided_at) = (proposal.decision.clone(), proposal.decided_at);
        let proposed = self.proposer.propose_within(linger, Command::Decide(proposal));
        proposed.map(move |applied| match applied? {
            CommandResult::Decided(record) => {
                if (&record.decision, record.decided_at) == (&ours, decided_at) {
                    crate::metrics::count_decision(&ours);
                }
                Ok(ProposalOutcome::Record(record))
            }
            CommandResult::Superseded { participants } => Ok(ProposalOutcome::Superseded(participants)),
            CommandResult::Expired { watermark } => Ok(ProposalOutcome::Expired { watermark }),
            other => unreachable!("unexpected result of a proposed decision: {other:?}"),
        })
    }
}
