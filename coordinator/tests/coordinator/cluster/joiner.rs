//! Single nodes outside a [`TestCluster`]: they either join the cluster, or must refuse to start.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use unanimo_coordinator::{Config, NodeId, RunError, run};
use unanimo_harness::eventually;
use unanimo_proto::v1;

use super::{TIMEOUT, TestCluster, admin, free_port, run_with_parts};

/// The error of a node that must refuse to start. Retries while the address or the table is in use, because a
/// node that has just stopped may release them late: see [`listen`](super::listen) and
/// [`open_parts`](super::open_parts).
pub(crate) async fn refused(config: Config) -> String {
    eventually("an error of the node", async || {
        let error = refused_without_retry(config.clone()).await;
        let is_in_use = ["Address already in use", "is in use by another process"]
            .iter()
            .any(|expected_text| error.contains(expected_text));
        (!is_in_use).then_some(error)
    })
    .await
}

/// As [`refused`], without retries.
pub(crate) async fn refused_without_retry(config: Config) -> String {
    let running = tokio::time::timeout(TIMEOUT, run(config, pending()));
    running.await.expect("the node exits").unwrap_err().to_string()
}

/// A running node outside a [`TestCluster`].
pub(crate) struct Joiner {
    pub(crate) address: String,
    stop: oneshot::Sender<()>,
    pub(crate) task: JoinHandle<Result<(), RunError>>,
}

/// The configuration of a new node that joins `cluster`, with the existing nodes as its peers.
pub(crate) fn joining(cluster: &TestCluster, node: u64, data: &Path) -> Config {
    let mut config = cluster.config(0);
    let address = format!("127.0.0.1:{}", free_port());
    config.node = NodeId(node);
    config.listen.clone_from(&address);
    config.data = data.to_owned();
    config.peers.insert(config.node, address);
    config.join = true;
    config
}

impl Joiner {
    pub(crate) fn start(config: Config) -> Self {
        let (stop, stopped) = oneshot::channel();
        let address = config.listen.clone();
        let stopped = async move { drop(stopped.await) };
        let task = tokio::spawn(run_with_parts(config, Arc::default(), None, stopped));
        Self { address, stop, task }
    }

    pub(crate) async fn status(&self) -> v1::GetStatusReply {
        eventually("a status", async || {
            let mut admin = admin(&self.address).await;
            let status = admin.get_status(v1::GetStatusRequest::default()).await;
            Some(status.ok()?.into_inner())
        })
        .await
    }

    pub(crate) async fn stop(self) {
        drop(self.stop);
        tokio::time::timeout(TIMEOUT, self.task)
            .await
            .unwrap()
            .unwrap()
            .unwrap();
    }
}
