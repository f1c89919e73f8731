//! The parts that the tasks of the driver share: the replicated table, cluster time, the active transactions,
//! and connections.

pub(super) mod active_transactions;
mod cluster_time;
pub(super) mod in_doubt;
pub(super) mod inbox;
mod leader;
mod lost_transactions;
mod low_disk;
pub(super) mod peer_nodes;
mod proposer;
mod recent_decisions;
mod rules;
pub(super) mod table;

use std::sync::Arc;

use futures::{FutureExt as _, future};
use unanimo_core::coordinator::{Freshness, may_have_lost};
use unanimo_core::table::Proposal;
use unanimo_core::{ClusterId, ParticipantId, PromiseReports};
use unanimo_proto::Inquiry;
use unanimo_transport::{Clock, Connector};

use super::DriverError;
use super::admission::CurrentGate;
use super::participant_calls::Participants;
use super::tasks::DriverTasks;
use super::transaction_usage::TransactionUsage;
use crate::config::{LiveLimits, RetentionConfig};
use crate::ids::IdSource;
use crate::raft::Replica;
use cluster_time::ClusterTime;
use leader::LeaderState;
use lost_transactions::LostTransactions;
use low_disk::LowDisk;
use peer_nodes::PeerNodes;
use recent_decisions::RecentDecisions;
use table::{ProposalOutcome, ReplicatedTable};

/// State shared by all tasks of the driver. Each part keeps its own data private.
pub(super) struct DriverState {
    pub(super) replica: Replica,
    pub(super) table: ReplicatedTable,
    pub(super) participants: Arc<Participants>,
    pub(super) peers: PeerNodes,
    pub(super) ids: Arc<dyn IdSource>,
    pub(super) time: ClusterTime,
    pub(super) leader: LeaderState,
    pub(super) usage: Arc<TransactionUsage>,
    pub(super) gate: CurrentGate,
    pub(super) lost: LostTransactions,
    pub(super) low_disk: LowDisk,
    pub(super) recent_decisions: Arc<RecentDecisions>,
    pub(super) tasks: DriverTasks,
}

impl DriverState {
    /// Starts the proposer.
    pub(super) fn start(
        cluster: ClusterId,
        (limits, retention): (LiveLimits, RetentionConfig),
        replica: Replica,
        connector: Arc<dyn Connector>,
        (clock, ids): (Arc<dyn Clock>, Arc<dyn IdSource>),
    ) -> Self {
        let tasks = DriverTasks::default();
        let usage = Arc::new(TransactionUsage::new(limits));
        let recent_decisions = Arc::new(RecentDecisions::new());
        Self {
            table: ReplicatedTable::start(
                replica.clone(),
                &tasks,
                Arc::clone(&recent_decisions),
                Arc::clone(&clock),
            ),
            participants: Arc::new(Participants::new(
                cluster.clone(),
                replica.clone(),
                Arc::clone(&connector),
                Arc::clone(&usage),
            )),
            peers: PeerNodes::new(cluster, connector),
            replica,
            ids,
            time: ClusterTime::new(retention, clock),
            leader: LeaderState::new(Arc::clone(&usage)),
            usage,
            gate: CurrentGate::default(),
            lost: LostTransactions::default(),
            low_disk: LowDisk::default(),
            recent_decisions,
            tasks,
        }
    }

    /// Begins to admit the transactions of a new term.
    pub(super) fn open_gate(&self) {
        let participants = Arc::clone(&self.participants);
        let probe = move |participant: ParticipantId, timeout| {
            let participants = Arc::clone(&participants);
            async move { participants.probe_for_work(&participant, timeout).await }.boxed()
        };
        self.gate.open(Box::new(probe), self.tasks.clone());
    }

    /// Notes that a member is in doubt about a transaction that the lost cluster may have decided.
    pub(super) fn note_lost_in_doubt(
        &self,
        inquirer: &ParticipantId,
        inquiry: &Inquiry,
    ) -> Result<(), DriverError> {
        let tx = inquiry.transaction;
        if may_have_lost(self, tx)? && self.table.record(tx)?.is_none() {
            self.lost.note_inquiry(inquirer, inquiry);
        }
        Ok(())
    }

    /// Proposes a decision. Returns the recorded decision, which may be an earlier one (R1), the members that
    /// have to vote again (R11), or the watermark that has closed the transaction (R7). `reports` has what
    /// the members have reported with their votes.
    pub(super) fn decide(
        &self,
        proposal: Proposal,
        reports: &PromiseReports,
    ) -> impl Future<Output = Result<ProposalOutcome, DriverError>> + Send + use<> {
        match self.lost.check_decision(self, &proposal, reports) {
            Ok(()) => self.table.record_decision(proposal).left_future(),
            Err(error) => future::err(error).right_future(),
        }
    }

    /// Confirms that this node leads, and waits until it has applied all earlier entries.
    pub(super) async fn confirm_leadership(&self) -> Result<Freshness, DriverError> {
        self.leader.term()?;
        // Boxed, because the future of every submit would otherwise reserve memory for the barrier's future.
        Box::pin(self.table.barrier()).await?;
        Ok(Freshness::Confirmed)
    }
}
