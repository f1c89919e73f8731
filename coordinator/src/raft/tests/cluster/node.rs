//! Nodes over real sockets and disks, in one process.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use unanimo_core::table::{Command, CommandResult};
use unanimo_journal::{DiskExecutor, Options, RealDisk};
use unanimo_proto::internal::raft_server::RaftServer;
use unanimo_table::{SledOptions, SledTable, Table, TableError};
use unanimo_transport::{Connector, Keepalive, TcpConnector};

use super::faulty_service::{FaultyService, ServiceFaults};
use crate::raft::tests::fixture::{cluster_id, contents};
use crate::raft::types::ReplicaStatus;
use crate::raft::{Leadership, NodeId, ProposeError, Replica, ReplicaOptions, ReplicaParts, StartError};
use openraft::async_runtime::watch::WatchReceiver as _;

/// Timeout of every wait. Only a hung test exceeds it.
pub(in crate::raft::tests) const DEADLINE: Duration = Duration::from_secs(60);

/// Address, data folder and options of a node. Survives its restarts.
pub(super) struct Site {
    pub(super) node: NodeId,
    pub(super) address: String,
    pub(super) folder: TempDir,
    pub(super) options: ReplicaOptions,
    pub(super) faults: ServiceFaults,
    pub(super) connector: Arc<dyn Connector>,
    listener: Option<TcpListener>,
}

pub(super) struct RunningNode {
    pub(super) replica: Replica,
    pub(super) table: Arc<dyn Table>,
    stop: CancellationToken,
    server: JoinHandle<()>,
}

impl Site {
    pub(super) async fn new(number: u64) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let options = ReplicaOptions {
            // Long, so that a stalled disk does not change the leader during a test.
            election_min_ms: 2000,
            election_max_ms: 4000,
            // Longer than a stall of the disk.
            propose_timeout_ms: 60_000,
            ..ReplicaOptions::new(cluster_id(), NodeId(number), address.clone())
        };
        let folder = tempfile::tempdir().unwrap();
        Self {
            node: NodeId(number),
            address,
            folder,
            options,
            faults: ServiceFaults::default(),
            connector: TcpConnector::shared(),
            listener: Some(listener),
        }
    }

    pub(super) fn path(&self, part: &str) -> PathBuf {
        self.folder.path().join(part)
    }

    pub(super) async fn start(&mut self) -> RunningNode {
        self.try_start().await.unwrap()
    }

    pub(super) async fn try_start(&mut self) -> Result<RunningNode, StartError> {
        let deadline = Instant::now() + DEADLINE;
        let opened = loop {
            match SledTable::open(self.path("table"), SledOptions::new("decision")) {
                // A thread of the stopped node may briefly keep the table locked.
                Err(TableError::Locked { .. }) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(5)).await
                }
                opened => break opened.unwrap(),
            }
        };
        let set_aside = opened.set_aside;
        let sled = Arc::new(opened.table);
        let table: Arc<dyn Table> = sled.clone();
        let parts = ReplicaParts {
            log_disk: Arc::new(RealDisk::open(self.path("log")).unwrap()),
            snapshot_disk: Arc::new(RealDisk::open(self.path("snapshots")).unwrap()),
            table: table.clone(),
            connector: self.connector.clone(),
            journal_options: Options {
                segment_bytes: 8 * 1024 * 1024,
                max_record_bytes: 4 * 1024 * 1024,
                ..Options::new("raft log")
            },
            background: DiskExecutor::Threads,
        };
        let (replica, service) = Replica::start(self.options.clone(), parts).await?;
        if set_aside.is_some() {
            sled.rebuilt().unwrap();
        }
        let listener = match self.listener.take() {
            Some(listener) => listener,
            None => rebind(&self.address).await,
        };
        let stop = CancellationToken::new();
        let limit = unanimo_transport::MAX_MESSAGE_BYTES;
        let (listener, stopped) = (TcpListenerStream::new(listener), stop.clone().cancelled_owned());
        let mut server = Keepalive::default().server();
        let service =
            RaftServer::new(FaultyService(service, self.faults.clone())).max_decoding_message_size(limit);
        let routes = server.add_service(service.max_encoding_message_size(limit));
        let serving = routes.serve_with_incoming_shutdown(listener, stopped);
        let server = tokio::spawn(async move { serving.await.unwrap() });
        Ok(RunningNode {
            replica,
            table,
            stop,
            server,
        })
    }
}

/// Binds the address, retrying while old connections still hold it.
pub(super) async fn rebind(address: &str) -> TcpListener {
    let bound = timeout(DEADLINE, async {
        loop {
            match TcpListener::bind(address).await {
                Ok(listener) => return listener,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    });
    bound.await.unwrap()
}

impl RunningNode {
    /// Stops the node and waits for its server.
    pub(super) async fn stop(self) {
        self.stop.cancel();
        self.replica.shutdown().await;
        timeout(DEADLINE, self.server).await.unwrap().unwrap();
    }

    /// Retries while the leader is busy, as it is after a stall.
    pub(super) async fn propose(&self, commands: Vec<Command>) -> Result<Vec<CommandResult>, ProposeError> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            match self.replica.propose(commands.clone()).await {
                Err(ProposeError::Busy) if Instant::now() < deadline => tokio::task::yield_now().await,
                result => return result,
            }
        }
    }

    pub(super) async fn until(&self, what: &str, wanted: impl Fn(&ReplicaStatus) -> bool) -> ReplicaStatus {
        let mut metrics = self.replica.shared.raft.metrics();
        let reached = timeout(DEADLINE, async {
            loop {
                metrics.borrow_and_update();
                let status = self.replica.status();
                if wanted(&status) {
                    return status;
                }
                metrics.changed().await.unwrap();
            }
        });
        let reached = reached.await;
        reached.unwrap_or_else(|_| panic!("timed out waiting for '{what}': {:#?}", self.replica.status()))
    }

    /// Waits until this node has applied the whole log of the node `with`.
    pub(super) async fn until_caught_up(&self, with: &RunningNode) {
        // Waits for the end of the log, because the applied position is updated after proposers are answered.
        let last = with.replica.status().last_log;
        self.until("caught up", |status| status.applied >= last).await;
    }

    pub(super) fn contents(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        contents(&*self.table)
    }
}

/// A site for each node, and the running nodes.
pub(super) struct Cluster {
    pub(super) sites: BTreeMap<u64, Site>,
    pub(super) nodes: BTreeMap<u64, RunningNode>,
}

impl Cluster {
    /// Forms a cluster of `size` nodes, with options adjusted by `change`.
    pub(super) async fn form(size: u64, change: impl Fn(&mut ReplicaOptions)) -> Self {
        let mut sites = BTreeMap::new();
        for number in 1..=size {
            let mut site = Site::new(number).await;
            change(&mut site.options);
            sites.insert(number, site);
        }
        Self::form_at(sites).await
    }

    /// Forms a cluster of sites whose numbers start at 1.
    pub(super) async fn form_at(mut sites: BTreeMap<u64, Site>) -> Self {
        let mut nodes = BTreeMap::new();
        for (number, site) in &mut sites {
            let node = site.start().await;
            assert!(!node.replica.is_formed());
            nodes.insert(*number, node);
        }
        let members = sites
            .values()
            .map(|site| (site.node, site.address.clone()))
            .collect();
        nodes[&1].replica.form(members).await.unwrap();
        Self { sites, nodes }
    }

    pub(super) async fn start(&mut self, number: u64) -> &RunningNode {
        let site = self.sites.get_mut(&number).unwrap();
        let node = site.start().await;
        self.nodes.insert(number, node);
        &self.nodes[&number]
    }

    pub(super) async fn stop(&mut self, number: u64) {
        self.nodes.remove(&number).unwrap().stop().await;
    }

    pub(super) async fn stop_all(&mut self) {
        for number in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop(number).await;
        }
    }

    /// Waits for a leader that has passed a read barrier. Returns its number.
    pub(super) async fn leader(&self) -> u64 {
        let led = timeout(DEADLINE, async {
            loop {
                let waits = self.nodes.iter().map(|(number, node)| {
                    let mut leadership = node.replica.leadership();
                    Box::pin(async move {
                        let wait = leadership.wait_for(|now: &Leadership| now.this_node_leads);
                        wait.await.map(|_| *number).unwrap_or(0)
                    })
                });
                let (number, _, _) = futures::future::select_all(waits).await;
                let node = self
                    .nodes
                    .get(&number)
                    .expect("the leadership of a running replica is watched");
                if node.replica.read_barrier().await.is_ok() {
                    return number;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        led.await.unwrap()
    }

    /// Waits until all running nodes have caught up with the leader.
    pub(super) async fn settle(&self) {
        let leader = &self.nodes[&self.leader().await];
        for node in self.nodes.values() {
            node.until_caught_up(leader).await;
        }
    }

    /// Checks that all running nodes have the same table.
    pub(super) async fn assert_same(&self) {
        self.settle().await;
        let first = self.nodes.values().next().unwrap().contents();
        for (number, node) in &self.nodes {
            assert!(node.contents() == first, "the table of node {number} differs");
        }
    }
}
