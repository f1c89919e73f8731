//! Keeps the gauges of a node, the health of its participants and its list of revoked certificates up to
//! date.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use unanimo_core::Timestamp;
use unanimo_transport::{Clock, Credentials};

use crate::driver::Driver;
use crate::metrics::{
    NodeGauges, count_leader_change, count_refused_connections, count_tls, set_peer_gauges,
};
use crate::process::DiskSpaceReader;
use crate::raft::{Leader, NodeId, Replica, ReplicaStatus};

/// The longest time between two updates. Collectors scrape less often.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the gauges, the participants' health and the revoked certificates at each change of the leader and
/// once a second, until the node ends.
pub(super) async fn observe(
    replica: Replica,
    driver: Driver,
    clock: Arc<dyn Clock>,
    credentials: Option<Credentials>,
    disk: DiskSpaceReader,
) {
    let (mut peers, mut cluster_time) = (Peers::default(), LastClusterTime::default());
    let (mut leadership, mut readiness) = (replica.leadership(), driver.readiness());
    let mut leader: Option<Leader> = None;
    loop {
        let known = leadership.borrow_and_update().leader.clone();
        if known.is_some() && known != leader {
            count_leader_change();
            leader.clone_from(&known);
        }
        readiness.borrow_and_update();
        driver.note_leadership(known.as_ref());
        let status = replica.status();
        peers.update(&status, driver.is_ready());
        driver.expire_missed_votes();
        disk.refresh();
        gauges(
            &status,
            &replica,
            &driver,
            clock.as_ref(),
            &disk,
            &mut cluster_time,
        )
        .set();
        count_refused_connections();
        if let Some(credentials) = &credentials {
            count_tls(credentials);
            credentials.revoke(driver.revoked_certificates());
        }
        let next = Instant::now() + UPDATE_INTERVAL;
        // Cancel safe: all branches only wait, and the next iteration sees every change.
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            changed = readiness.changed() => if changed.is_err() { return },
            () = sleep_until(next) => {}
        }
    }
}

/// The gauges of the other nodes.
#[derive(Default)]
struct Peers {
    /// When this node became the leader.
    leads_since: Option<Instant>,
    /// The nodes with gauges: the last entry of each, and when it last stored one or lacked none.
    known: BTreeMap<NodeId, (Option<u64>, Instant)>,
}

impl Peers {
    fn update(&mut self, status: &ReplicaStatus, leads: bool) {
        self.leads_since = leads.then(|| self.leads_since.unwrap_or_else(Instant::now));
        let others = status.nodes.iter().filter(|other| other.node != status.node);
        let mut removed = std::mem::take(&mut self.known);
        for other in others {
            let lag = status
                .last_log
                .unwrap_or_default()
                .saturating_sub(other.matched.unwrap_or_default());
            // A node whose disk hangs still answers heartbeats. One that receives a snapshot stores no entry.
            let is_owed_entries = leads && lag > 0 && other.matched >= status.purged;
            let progress = removed
                .remove(&other.node)
                .filter(|(matched, _)| is_owed_entries && *matched == other.matched);
            let progress = progress.unwrap_or_else(|| (other.matched, Instant::now()));
            let (lag, silent) = match self.leads_since {
                Some(since) => {
                    let since_reply = other.since_reply_ms.map(Duration::from_millis);
                    // A node that was down from the beginning has never answered this leader.
                    let since_reply = since_reply.unwrap_or_else(|| since.elapsed());
                    (lag, since_reply.max(progress.1.elapsed()))
                }
                None => (0, Duration::ZERO),
            };
            set_peer_gauges(other.node.0, lag, silent);
            self.known.insert(other.node, progress);
        }
        for node in removed.into_keys() {
            set_peer_gauges(node.0, 0, Duration::ZERO);
        }
    }
}

/// The last cluster time, and when this node first saw it. None until the cluster has a time.
#[derive(Default)]
struct LastClusterTime(Option<(Timestamp, Instant)>);

impl LastClusterTime {
    /// For how long cluster time has had this value.
    fn unchanged_for(&mut self, time: Timestamp) -> Duration {
        match self.0 {
            Some((last, since)) if last == time => since.elapsed(),
            _ => {
                self.0 = (time != Timestamp::default()).then(|| (time, Instant::now()));
                Duration::ZERO
            }
        }
    }
}

fn gauges(
    status: &ReplicaStatus,
    replica: &Replica,
    driver: &Driver,
    clock: &dyn Clock,
    disk: &DiskSpaceReader,
    cluster_time: &mut LastClusterTime,
) -> NodeGauges {
    let (load, ages) = (driver.load(), driver.ages());
    let space = disk.latest();
    let last_log = status.last_log.unwrap_or_default();
    // Ignores a read error: such an error stops the node, which logs the reason.
    let horizon = driver.horizon().unwrap_or_default();
    let watermark_age = (horizon != Default::default()).then(|| {
        let watermark = horizon.watermark.timestamp();
        clock.now().since(watermark)
    });
    let leads = driver.is_ready();
    // A leader that has lost its majority keeps its role in Raft.
    let is_elected = replica.leadership().borrow().this_node_leads;
    NodeGauges {
        leads,
        leader_known: leads || (!is_elected && replica.has_live_leader()),
        term: status.term,
        in_flight: load.in_flight,
        completing: load.completing,
        oldest_in_flight: ages.in_flight,
        oldest_completing: ages.completing,
        unapplied: last_log.saturating_sub(status.applied.unwrap_or_default()),
        retention: driver.window(),
        watermark_age,
        cluster_time_age: cluster_time.unchanged_for(horizon.time),
        disk_available_bytes: space.available,
        disk_size_bytes: space.size,
        disk_reserve_bytes: space.reserve,
    }
}
