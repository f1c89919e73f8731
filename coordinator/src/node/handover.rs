//! Hands leadership to another node before this one stops, so that callers need not wait for an election.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::timeout;

use crate::driver::Driver;
use crate::raft::{MembershipError, NodeId, Replica};

/// How long a stopping leader waits for transactions that are voting. It accepts no new transactions
/// meanwhile, so the wait is short: a hung participant must not delay clients longer than a leader crash
/// would. Most transactions have their votes within milliseconds.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for this node's driver to notice that the successor leads.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for transactions that are voting, because the next leader could only answer that their outcome is
/// unknown. Then transfers the leadership, if this node has it.
pub(super) async fn hand_over(replica: &Replica, driver: &Driver) {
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
