//! The parts that the tasks of the driver share: the replicated table, cluster time, the active transactions, and connections.

pub(super) mod active_transactions;
mod cluster_time;
pub(super) mod in_doubt;
pub(super) mod inbox;
mod lost_transactions;
pub(super) mod peer_nodes;
mod proposer;
mod recent_decisions;
mod rules;
pub(super) mod table;
mod tasks;

use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use unanimo_core::ClusterId;
use unanimo_proto::transport::{Clock, Connector};

use super::participant_calls::Participants;
use super::transaction_usage::TransactionUsage;
use crate::config::{LiveLimits, RetentionConfig};
use crate::node::IdSource;
use crate::raft::Replica;
use active_transactions::ActiveTransactions;
use cluster_time::ClusterTime;
use lost_transactions::LostTransactions;
use peer_nodes::PeerNodes;
use proposer::Proposer;
use recent_decisions::RecentDecisions;
use tasks::DriverTasks;

/// State shared by all tasks of the driver.
pub(super) struct DriverState {
    pub(super) replica: Replica,
    pub(super) proposer: Proposer,
    pub(super) participants: Arc<Participants>,
    pub(super) peers: PeerNodes,
    pub(super) ids: Arc<dyn IdSource>,
    pub(super) time: ClusterTime,
    /// The term in which this node leads and has applied all earlier decisions; none otherwise.
    ready: watch::Sender<Option<u64>>,
    running: Mutex<ActiveTransactions>,
    pub(super) usage: Arc<TransactionUsage>,
    pub(super) lost: LostTransactions,
    pub(super) recent_decisions: RecentDecisions,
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
        Self {
            proposer: Proposer::start(replica.clone(), &tasks),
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
            ready: watch::Sender::new(None),
            running: Mutex::new(ActiveTransactions::new(Arc::clone(&usage))),
            usage,
            lost: LostTransactions::default(),
            recent_decisions: RecentDecisions::new(),
            tasks,
        }
    }

    /// Admits transactions in this term, until [`step_down`](Self::step_down). All earlier decisions must be applied.
    pub(super) fn become_ready(&self, term: u64) {
        self.ready.send_replace(Some(term));
    }

    /// Subscribes to the term in which this node leads and is ready.
    pub(super) fn readiness(&self) -> watch::Receiver<Option<u64>> {
        self.ready.subscribe()
    }
}
