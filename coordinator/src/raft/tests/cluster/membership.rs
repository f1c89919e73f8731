//! Adding and removing nodes.

use std::future::ready;
use std::io;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::try_join_all;
use openraft::storage::RaftLogStorage as _;
use openraft::{BasicNode, ChangeMembers};
use parking_lot::Mutex;
use tokio::time::timeout;
use unanimo_core::table::Level;
use unanimo_journal::{Disk, DiskFile, SimulatedDisk};
use unanimo_table::MemoryTable;

use super::node::{Cluster, DEADLINE, Site};
use super::replication::small_snapshots;
use super::single_node::{single_node_parts, start_leader, start_single_node};
use crate::raft::tests::fixture::decide;
use crate::raft::{MemberState, MembershipError, NodeId, Role};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_added_and_removed_and_its_id_is_not_reused() {
    let mut cluster = Cluster::form(3, small_snapshots).await;
    let leader = cluster.leader().await;
    for number in 0..100 {
        cluster.nodes[&leader]
            .propose(vec![decide(number, 2, 1)])
            .await
            .unwrap();
    }
    let mut site = Site::new(4).await;
    small_snapshots(&mut site.options);
    let (node, address) = (site.start().await, site.address.clone());
    cluster.nodes.insert(4, node);
    cluster.sites.insert(4, site);
    let replica = cluster.nodes[&leader].replica.clone();
    // Callers retry a change if its reply is lost.
    for _ in 0..2 {
        let added = replica.add_node(NodeId(4), address.clone(), Level::HIGHEST).await;
        added.unwrap();
    }
    cluster.assert_same().await;
    let last = replica.status().last_log;
    cluster.nodes[&leader]
        .until("confirmed", |_| replica.match_index(NodeId(4)) >= last)
        .await;
    let status = cluster.nodes[&4]
        .until("votes", |status| status.role == Role::Follower)
        .await;
    assert_eq!(status.nodes.iter().filter(|node| node.voter).count(), 4);

    // A leader can be removed too.
    let removed = leader;
    replica.remove_node(NodeId(removed)).await.unwrap();
    cluster.stop(removed).await;
    let leader = cluster.leader().await;
    let replica = cluster.nodes[&leader].replica.clone();
    replica.propose(vec![decide(5000, 1, 1)]).await.unwrap();
    cluster.assert_same().await;
    replica.remove_node(NodeId(removed)).await.unwrap();
    let reused = replica.add_node(NodeId(removed), address, Level::HIGHEST).await;
    assert!(
        matches!(reused, Err(MembershipError::UsedBefore { .. })),
        "{reused:?}"
    );
    let unknown = replica.remove_node(NodeId(77)).await;
    assert!(
        matches!(unknown, Err(MembershipError::NoMember { .. })),
        "{unknown:?}"
    );
    drop(replica);
    cluster.stop_all().await;
}

/// A learner has not voted, so its id can be reused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_learner_is_removed_and_can_be_added_again() {
    let mut cluster = Cluster::form(1, |options| {
        (options.election_min_ms, options.election_max_ms) = (500, 1000);
    })
    .await;
    cluster.leader().await;
    let mut site = Site::new(2).await;
    site.options.answer_when_new = false;
    let (node, address) = (site.start().await, site.address.clone());
    cluster.nodes.insert(2, node);
    cluster.sites.insert(2, site);
    let replica = cluster.nodes[&1].replica.clone();
    let added = replica.add_node(NodeId(2), address.clone(), Level::HIGHEST).await;
    assert!(
        matches!(added, Err(MembershipError::CatchingUp { node: NodeId(2) })),
        "{added:?}"
    );
    // A learner that is installing a snapshot also sends no Raft replies. Its process still answers, so it
    // must not be removed.
    for (is_dead, left) in [(false, 2), (true, 1)] {
        let removed = replica.remove_dead_learner(NodeId(2), ready(is_dead)).await;
        assert_eq!(removed.unwrap(), is_dead);
        assert_eq!(replica.status().nodes.len(), left);
    }
    let updated = replica
        .update_member(NodeId(2), address.clone(), Level::HIGHEST)
        .await;
    assert!(
        matches!(updated, Err(MembershipError::NoMember { node: NodeId(2) })),
        "{updated:?}"
    );
    cluster.nodes[&2].replica.admit(|| Ok(()));
    replica
        .add_node(NodeId(2), address.clone(), Level::HIGHEST)
        .await
        .unwrap();
    cluster.assert_same().await;
    let removed = replica.remove_dead_learner(NodeId(2), ready(true)).await;
    assert!(!removed.unwrap(), "a voter was removed");
    assert_eq!(replica.status().nodes.len(), 2);
    // The id of a former voter cannot be reused.
    replica.remove_node(NodeId(2)).await.unwrap();
    cluster.stop(2).await;
    let reused = replica.add_node(NodeId(2), address, Level::HIGHEST).await;
    assert!(
        matches!(reused, Err(MembershipError::UsedBefore { node: NodeId(2) })),
        "{reused:?}"
    );
    drop(replica);
    cluster.stop_all().await;
}

/// Such a node still answers heartbeats.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_removal_leaves_a_majority_that_needs_a_node_whose_disk_hangs() {
    let mut cluster = Cluster::form(3, |_| ()).await;
    let leader = cluster.leader().await;
    let (hanging, healthy) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let replica = cluster.nodes[&leader].replica.clone();
    let matched = |status: &crate::raft::types::ReplicaStatus| {
        let node = status.nodes.iter().find(|node| node.node.0 == hanging);
        node.and_then(|node| node.matched)
    };
    let is_caught_up = |status: &_| matched(status) == status.last_log;
    let stored = cluster.nodes[&leader]
        .until("caught up", is_caught_up)
        .await
        .last_log;
    let limit = cluster.sites[&hanging].faults.stores_up_to.clone();
    limit.send_replace(stored);
    replica.propose(vec![decide(1, 1, 1)]).await.unwrap();

    let refused = replica.remove_node(NodeId(healthy)).await;
    assert!(
        matches!(refused, Err(MembershipError::NoMajority(_))),
        "{refused:?}"
    );
    limit.send_replace(None);
    cluster.assert_same().await;
    drop(replica);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_membership_change_is_finished() {
    let mut cluster = Cluster::form(1, |_| ()).await;
    cluster.leader().await;
    let mut nodes = std::collections::BTreeMap::new();
    // Two voters at once, because openraft adds a single one in one step.
    for id in [2, 3] {
        let mut site = Site::new(id).await;
        nodes.insert(id, BasicNode::new(&site.address));
        cluster.nodes.insert(id, site.start().await);
        cluster.sites.insert(id, site);
    }
    let replica = cluster.nodes[&1].replica.clone();
    let raft = &replica.shared.raft;
    let followed = raft.change_membership(ChangeMembers::AddNodes(nodes), true).await;
    followed.unwrap();
    // openraft runs both steps of a joint-consensus change in one call. This cancels the call between the
    // steps.
    tokio::select! {
        biased;
        _ = cluster.nodes[&1].until("between the steps", |status| status.changing) => {}
        _ = raft.change_membership(ChangeMembers::AddVoterIds([2, 3].into()), true) => panic!("not interrupted"),
    }
    assert!(replica.status().changing);
    replica.finish_change().await.unwrap();
    let status = replica.status();
    assert!(
        !status.changing && status.nodes.iter().all(|node| node.voter),
        "{status:?}"
    );
    cluster.assert_same().await;
    drop(replica);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn used_node_ids_persist_in_snapshots() {
    let mut cluster = Cluster::form(1, small_snapshots).await;
    cluster.leader().await;
    let mut site = Site::new(2).await;
    small_snapshots(&mut site.options);
    let node = site.start().await;
    let replica = cluster.nodes[&1].replica.clone();
    replica
        .add_node(NodeId(2), site.address.clone(), Level::HIGHEST)
        .await
        .unwrap();
    replica.remove_node(NodeId(2)).await.unwrap();
    node.stop().await;
    for number in 0..120 {
        replica.propose(vec![decide(number, 1, 1)]).await.unwrap();
    }
    drop(replica);
    cluster.nodes[&1]
        .until("purged", |status| status.purged > Some(60))
        .await;
    cluster.stop(1).await;
    std::fs::remove_dir_all(cluster.sites[&1].path("table")).unwrap();
    let node = cluster.start(1).await;
    let address = "127.0.0.1:9".to_owned();
    node.until("leads", |status| status.role == Role::Leader).await;
    let reused = node.replica.add_node(NodeId(2), address, Level::HIGHEST).await;
    assert!(
        matches!(reused, Err(MembershipError::UsedBefore { node: NodeId(2) })),
        "{reused:?}"
    );
    let last = node.replica.remove_node(NodeId(1)).await;
    assert!(matches!(last, Err(MembershipError::LastVoter { .. })), "{last:?}");
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_change_behind_a_stuck_one_times_out_without_effect() {
    let replica = start_single_node(&SimulatedDisk::new(), &MemoryTable::new(), &SimulatedDisk::new()).await;
    let stuck = replica.shared.membership_lock.lock().await;
    tokio::time::pause();
    let removed = timeout(DEADLINE, replica.remove_node(NodeId(2))).await;
    tokio::time::resume();
    let error = removed.unwrap().unwrap_err();
    assert!(
        !error.is_unfinished() && error.to_string().contains("another membership change"),
        "{error}"
    );
    drop(stuck);
    replica.shutdown().await;
}

/// An action that runs within the next read of a file.
type ReadHook = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

struct HookedDisk(Arc<dyn Disk>, ReadHook);

struct HookedFile(Arc<dyn DiskFile>, ReadHook);

impl Disk for HookedDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(HookedFile(self.0.create(name)?, Arc::clone(&self.1))))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(HookedFile(self.0.open(name)?, Arc::clone(&self.1))))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.0.sync_directory()
    }
}

impl DiskFile for HookedFile {
    fn length(&self) -> io::Result<u64> {
        self.0.length()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let action = self.1.lock().take();
        if let Some(action) = action {
            action();
        }
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }
}

/// An id counts as used if the log is purged while it is being searched, because a purged entry may have
/// promoted the learner to a voter.
#[tokio::test]
async fn an_id_is_not_reused_if_the_log_is_purged_during_the_search() {
    let (mut options, mut parts) =
        single_node_parts(&SimulatedDisk::new(), &MemoryTable::new(), &SimulatedDisk::new());
    (options.cached_log_bytes, options.propose_timeout_ms) = (0, 60_000);
    let hook = ReadHook::default();
    parts.log_disk = Arc::new(HookedDisk(Arc::clone(&parts.log_disk), Arc::clone(&hook)));
    let replica = start_leader(options, parts).await;
    let (raft, learner) = (&replica.shared.raft, Site::new(2).await);
    replica.read_barrier().await.unwrap();
    let nodes = [(2, BasicNode::new(&learner.address))].into();
    for change in [
        ChangeMembers::AddNodes(nodes),
        ChangeMembers::RemoveNodes([2].into()),
    ] {
        raft.change_membership(change, true).await.unwrap();
    }
    // The search reads pages of 1,000 entries, and finds the learner in the first one.
    let proposals = (0..1000).map(|number| replica.propose(vec![decide(number, 1, 1)]));
    try_join_all(proposals).await.unwrap();
    let mut log = replica.shared.storage.log().clone();
    let (_, last) = log.bounds();
    let wait = raft.wait(Some(DEADLINE));
    wait.metrics(|metrics| metrics.last_applied >= last, "applied")
        .await
        .unwrap();
    replica.take_snapshot().await.unwrap();
    let state = replica.member_state(NodeId(2), &learner.address).await;
    assert_eq!(state.unwrap(), MemberState::RemovedLearner);

    // The first page stays readable, because the journal's writer is a task, and the search does not yield.
    let purge = move || log.purge(last.unwrap()).now_or_never().unwrap().unwrap();
    *hook.lock() = Some(Box::new(purge));
    let state = replica.member_state(NodeId(2), &learner.address).await;
    assert!(
        matches!(state, Err(MembershipError::UsedBefore { .. })),
        "{state:?}"
    );
    replica.shutdown().await;
}
