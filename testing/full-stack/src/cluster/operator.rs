//! The operator, who polls the status of the coordinators and asks for transfers of the leadership. Checks that
//! each term has at most one leader.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use unanimo_proto::v1::{GetStatusRequest, TransferLeaderRequest, admin_client::AdminClient};
use unanimo_transport::Connector;

use crate::environment::network::{SimulatedConnector, address};
use crate::notes::Notes;
use crate::plan::{CLUSTER, Plan};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The leadership, as the operator and the testbed share it.
pub(crate) struct Leadership {
    /// The last known leader.
    pub(crate) known: AtomicU64,
    /// The node to which the operator is to move the leadership; 0 for none.
    pub(crate) wanted: AtomicU64,
}

/// Polls every coordinator until the end of the run.
pub(crate) async fn observe(
    plan: Arc<Plan>,
    notes: Notes,
    leadership: Arc<Leadership>,
) -> Result<(), Box<dyn Error>> {
    let mut nodes = Vec::new();
    for host in plan.coordinator_hosts() {
        nodes.push(AdminClient::new(SimulatedConnector.channel(&address(&host))?));
    }
    // A term with two leaders would invalidate all other checks.
    let mut leaders: BTreeMap<u64, u64> = BTreeMap::new();
    let mut snapshots: BTreeSet<(u64, u64)> = BTreeSet::new();
    loop {
        for node in &mut nodes {
            let request = GetStatusRequest {
                cluster: CLUSTER.to_owned(),
                omit_participants: true,
                participants_after: String::new(),
            };
            let Ok(Ok(reply)) = tokio::time::timeout(POLL_INTERVAL, node.get_status(request)).await else {
                continue;
            };
            let status = reply.into_inner();
            if status.snapshot_index > 0 && snapshots.insert((status.node, status.snapshot_index)) {
                notes.count("snapshot_taken");
            }
            if !status.ready {
                continue;
            }
            leadership.known.store(status.node, Ordering::Relaxed);
            if let to @ 1.. = leadership.wanted.swap(0, Ordering::Relaxed) {
                let (mut node, notes, cluster) = (node.clone(), notes.clone(), CLUSTER.to_owned());
                tokio::spawn(async move {
                    let transferred = node.transfer_leader(TransferLeaderRequest { cluster, to }).await;
                    if transferred.is_ok() && to != status.node {
                        notes.count("leadership_transferred");
                    }
                });
            }
            match leaders.insert(status.epoch, status.node) {
                None => {
                    notes.trace(
                        "o",
                        format!("n{} is leader in term {}", status.node, status.epoch),
                    );
                    if leaders.len() > 1 {
                        notes.count("leader_changed");
                    }
                }
                Some(known) if known != status.node => {
                    let what = format!(
                        "n{known} and n{} are both leaders in term {}",
                        status.node, status.epoch
                    );
                    notes.record_violation("two_leaders", what);
                }
                Some(_) => {}
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
