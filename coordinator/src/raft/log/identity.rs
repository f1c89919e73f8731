//! The node and cluster to which a log belongs. Stored in the log, so that a node refuses another node's data
//! folder.

use unanimo_core::ClusterId;
use unanimo_proto::internal::raft_record::Identity;

use crate::raft::error::StartError;
use crate::raft::types::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::raft) struct LogIdentity {
    pub(in crate::raft) cluster: ClusterId,
    pub(in crate::raft) node: NodeId,
}

impl LogIdentity {
    pub(in crate::raft) fn to_wire(&self) -> Identity {
        Identity {
            cluster: self.cluster.to_string(),
            node: self.node.0,
        }
    }

    /// Refuses a record of another node's log.
    pub(in crate::raft) fn check(&self, found: &Identity) -> Result<(), StartError> {
        let cluster = ClusterId::new(&found.cluster).map_err(|error| StartError::LogContents {
            reason: error.to_string(),
        })?;
        let node = NodeId(found.node);
        if (&cluster, node) == (&self.cluster, self.node) {
            return Ok(());
        }
        Err(StartError::OtherOwner {
            found: node,
            found_cluster: cluster,
            expected: self.node,
            expected_cluster: self.cluster.clone(),
        })
    }
}
