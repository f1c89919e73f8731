//! Refuses new transactions while the disk of a voter is low (R14).
//!
//! Every node stores every transaction, and any node begins interactive ones. So each node watches the disks
//! of all voters. It waits for no majority of low disks: a node whose disk fills up stops, and does not
//! return without an operator. A node that does not answer counts as having room, so stopping it ends the
//! refusals.
//!
//! Each node computes its own reserve. Retries, aborts, adoptions and expiry continue, and live on that reserve.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;
use tonic::transport::Channel;

use crate::driver::state::DriverState;
use crate::process::DiskSpace;
use crate::raft::NodeId;

/// Short, because the reserve has to hold whatever is admitted meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Polls the disks of the voters until the driver is dropped.
pub(in crate::driver) async fn watch(weak: Weak<DriverState>) {
    let mut channels = BTreeMap::new();
    loop {
        let Some(shared) = weak.upgrade() else { return };
        let own = shared.replica.disk().latest();
        // Nodes on simulated disks have no sizes to poll.
        let low = match own.size {
            0 => None,
            _ if own.is_low() => Some((shared.replica.status().node, own)),
            _ => low_peer(&shared, &mut channels).await,
        };
        shared.low_disk.set(low);
        drop(shared);
        sleep(POLL_INTERVAL).await;
    }
}

/// `channels` keeps the connections that answer, by address.
async fn low_peer(
    shared: &DriverState,
    channels: &mut BTreeMap<String, Channel>,
) -> Option<(NodeId, DiskSpace)> {
    let (status, former) = (shared.replica.status(), std::mem::take(channels));
    let peers = status
        .nodes
        .iter()
        .filter(|other| other.voter && other.node != status.node);
    let replies = peers.map(async |peer| {
        let address = &peer.address;
        let channel = former.get(address).cloned();
        let channel = channel.or_else(|| shared.peers.channel(address))?;
        let reply = shared.peers.status_over(channel.clone()).await?;
        (reply.node == peer.node.0).then_some((peer, channel, reply))
    });
    let mut low = None;
    for (peer, channel, reply) in join_all(replies).await.into_iter().flatten() {
        channels.insert(peer.address.clone(), channel);
        let space = DiskSpace {
            available: reply.disk_available_bytes,
            size: reply.disk_bytes,
            reserve: reply.disk_reserve_bytes,
        };
        low = low.or(space.is_low().then_some((peer.node, space)));
    }
    low
}
