//! Operator commands for a whole cluster. The address of any node is enough to find the others.

mod diagnosis;
mod leadership;
mod lock_chain;
mod overview;
mod revocation;
mod search;
mod status;
mod status_output;
mod transactions;
mod upgrade;
mod view;
mod waits;
mod why;

use std::sync::Arc;

use unanimo_transport::{Connector, TcpConnector};

use super::operator::{Operator, OperatorError};
use leadership::NoLeader;
pub(crate) use overview::{Overview, ParticipantCache};
pub use status::{ClusterCondition, ClusterStatus};
pub use transactions::{TransactionList, TransactionQuery};
pub(crate) use view::SharedChannels;
use view::{ANSWER_TIMEOUT, ClusterView};
pub use why::Explanation;

/// Calls all nodes of a cluster on behalf of an operator.
pub struct ClusterOperator {
    connector: Arc<dyn Connector>,
    /// The nodes to query for the member list.
    nodes: Vec<String>,
}

impl ClusterOperator {
    /// A client for the cluster that these nodes belong to. One of them has to answer.
    pub fn new(connector: Arc<dyn Connector>, nodes: Vec<String>) -> Self {
        Self { connector, nodes }
    }

    /// Like `new`, with plain-text connections.
    pub fn of(nodes: Vec<String>) -> Self {
        Self::new(TcpConnector::shared(), nodes)
    }

    /// The leader, for commands that only the leader executes.
    ///
    /// # Errors
    ///
    /// No node answers, the cluster has no leader, or the leader is unreachable from this machine.
    pub async fn leader(&self) -> Result<Operator, OperatorError> {
        let view = self.view().await?;
        let leader = view.leader().ok_or_else(|| {
            let live = NoLeader::of(&view).and_then(NoLeader::live_leader);
            live.map_or(OperatorError::NoLeader, OperatorError::LeaderOutOfReach)
        })?;
        view.operator(leader)
    }

    async fn view(&self) -> Result<ClusterView, OperatorError> {
        let connections = SharedChannels::new(Arc::clone(&self.connector));
        ClusterView::collect(connections, &self.nodes, ANSWER_TIMEOUT).await
    }
}
