//! Shuts a node down. A leader first hands its leadership to another node, so that callers need not wait for
//! an election.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::RunError;
use crate::driver::Driver;
use crate::raft::{MembershipError, NodeId, Replica};
use crate::readiness::Readiness;

/// How long a stopping node waits for its tasks and for open connections.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The stop timeout of a node that has failed. Short, because its answers would be unreliable, and clients
/// find the next leader sooner once their connection is closed.
const FAILED_STOP_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a stopping leader waits for transactions that are voting. It accepts no new transactions
/// meanwhile, so the wait is short: a hung participant must not delay clients longer than a leader crash
/// would. Most transactions have their votes within milliseconds.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for this node's driver to notice that the successor leads.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// The running parts of a node.
pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) driver: Driver,
    pub(super) readiness: Readiness,
    pub(super) server: JoinHandle<Result<(), tonic::transport::Error>>,
    /// Stops the server.
    pub(super) stopping: CancellationToken,
    pub(super) background: [AbortOnDropHandle<()>; 2],
}

impl Node {
    /// Shuts the node down. `result` is the reason; only a node that has not failed hands over its
    /// leadership.
    pub(super) async fn stop(self, result: Result<(), RunError>) -> Result<(), RunError> {
        self.readiness.stop();
        let limit = if result.is_ok() {
            hand_over(&self.replica, &self.driver).await;
            STOP_TIMEOUT
        } else {
            FAILED_STOP_TIMEOUT
        };
        self.stopping.cancel();
        drop(self.background);
        self.driver.stop(limit).await;
        self.replica.shutdown().await;
        // Waits with a timeout, so that open connections cannot keep the process alive.
        match timeout(limit, self.server).await {
            Ok(Ok(served)) => result.and(served.map_err(RunError::from)),
            Ok(Err(_)) | Err(_) => result,
        }
    }
}

/// Waits for transactions that are voting, because the next leader could only answer that their outcome is
/// unknown. Then transfers the leadership, if this node has it.
async fn hand_over(replica: &Replica, driver: &Driver) {
    driver.drain(DRAIN_TIMEOUT).await;
    if !driver.is_ready() {
        return;
    }
    let mut ready = driver.readiness();
    for successor in successors(replica) {
        match replica.transfer_leader(successor).await {
            Ok(()) => {
                let _ = timeout(TRANSFER_TIMEOUT, ready.wait_for(Option::is_none)).await;
                return tracing::info!(to = %successor, "leadership handed over");
            }
            Err(
                error @ (MembershipError::Unreachable { .. }
                | MembershipError::Lagging { .. }
                | MembershipError::VoteChanged { .. }),
            ) => {
                tracing::info!(to = %successor, %error, "leadership not handed over; trying the next voter");
            }
            Err(error) => return tracing::info!(%error, "leadership not handed over"),
        }
    }
}

/// The other voters, sorted by how fast they can take over: those that replied recently first, then by the
/// length of their logs.
fn successors(replica: &Replica) -> Vec<NodeId> {
    let status = replica.status();
    let others = status.nodes.iter().filter(|other| other.node != status.node);
    let mut successors: Vec<_> = others.filter(|other| other.voter).collect();
    successors.sort_by_key(|other| {
        (
            other.since_reply_ms.unwrap_or(u64::MAX) / 1000,
            Reverse(other.matched),
        )
    });
    successors.into_iter().map(|other| other.node).collect()
}
