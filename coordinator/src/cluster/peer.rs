//! Gets the status of another node, or the reason why the expected node is not at its address.

use std::time::Duration;

use thiserror::Error;
use tokio::time::timeout;
use tonic::transport::Channel;
use unanimo_core::{ClusterId, with_causes};
use unanimo_proto::v1::{GetStatusReply, GetStatusRequest, admin_client::AdminClient};
use unanimo_transport::{BadAddress, Connector};

use crate::raft::NodeId;

/// Metadata key in a status reply for the random number that identifies the replying process. A node uses it
/// to tell whether it has reached itself or another process with the same node id.
pub(crate) const PROCESS: &str = "unanimo-process";
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Another node, at the address where it is expected.
#[derive(Clone)]
pub(super) struct PeerNode {
    pub(super) node: NodeId,
    pub(super) address: String,
    client: AdminClient<Channel>,
}

pub(super) struct Answer {
    pub(super) status: GetStatusReply,
    /// The value of [`PROCESS`].
    pub(super) process: u64,
}

/// Why the expected node is not at an address.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PeerError {
    /// No answer; a retry may succeed.
    #[error("no answer from {address}: {reason}")]
    Unreachable {
        /// The address that was called.
        address: String,
        /// The cause, such as a name that does not resolve, or a refused connection.
        reason: String,
    },
    /// The node belongs to another cluster.
    #[error("{address} does not belong to this cluster: {reason}")]
    Foreign {
        /// The address that was called.
        address: String,
        /// The node's refusal, or the mismatch of the cluster identities.
        reason: String,
    },
    /// Another node of this cluster answers.
    #[error("{address} is expected to be node {expected}, but it is node {found}")]
    OtherNode {
        /// The address that was called.
        address: String,
        /// The node that is configured at this address.
        expected: NodeId,
        /// The node that replies.
        found: NodeId,
        /// The random number that identifies the replying process.
        process: u64,
    },
}

impl PeerNode {
    /// Connects lazily, on the first call.
    pub(super) fn new(
        node: NodeId,
        address: impl Into<String>,
        connector: &dyn Connector,
    ) -> Result<Self, BadAddress> {
        let address = address.into();
        Ok(Self {
            node,
            client: AdminClient::new(connector.channel(&address)?),
            address,
        })
    }

    /// Requests the peer's status, and checks its cluster name and node id.
    pub(super) async fn status(&self, cluster: &ClusterId) -> Result<Answer, PeerError> {
        let request = GetStatusRequest {
            cluster: cluster.to_string(),
            omit_participants: true,
            participants_after: String::new(),
        };
        let (address, no_answer) = (self.address.clone(), |reason| PeerError::Unreachable {
            address: self.address.clone(),
            reason,
        });
        let reply = match timeout(CALL_TIMEOUT, self.client.clone().get_status(request)).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(refused)) if unanimo_proto::definite(&refused) => {
                let reason = refused.message().to_owned();
                return Err(PeerError::Foreign { address, reason });
            }
            Ok(Err(error)) => return Err(no_answer(with_causes(error.message().to_owned(), &error))),
            Err(_) => return Err(no_answer(format!("GetStatus timed out after {CALL_TIMEOUT:?}"))),
        };
        let process = reply.metadata().get(PROCESS);
        let process = process.and_then(|name| name.to_str().ok()?.parse().ok());
        let process =
            process.ok_or_else(|| no_answer(format!("its status lacks {PROCESS}: upgrade the node")))?;
        let status = reply.into_inner();
        if status.node != self.node.0 {
            return Err(PeerError::OtherNode {
                address,
                expected: self.node,
                found: NodeId(status.node),
                process,
            });
        }
        Ok(Answer { status, process })
    }
}

#[cfg(test)]
mod tests {
    use unanimo_transport::TcpConnector;

    use super::*;

    #[tokio::test]
    async fn an_unreachable_peer_is_reported_with_its_address_and_the_cause() {
        // Bound and not listening: the port is reserved, and refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let refusing = socket.local_addr().unwrap().to_string();
        let cases = [(refusing.as_str(), "refused"), ("node-2.invalid:7102", "lookup")];
        for (address, cause) in cases {
            let peer = PeerNode::new(NodeId(2), address, &TcpConnector::allow_plain_text(true)).unwrap();
            let mut error = String::new();
            // On a busy machine the call may time out first.
            for _ in 0..100 {
                let Err(no_answer) = peer.status(&ClusterId::new("test").unwrap()).await else {
                    panic!("{address} answers")
                };
                error = no_answer.to_string();
                if error.contains(cause) {
                    break;
                }
            }
            assert!(error.contains(address) && error.contains(cause), "{error}");
        }
    }
}
