//! One coordinator node: starts its parts, runs until it is stopped or fails, and shuts them down.
//!
//! The other modules each do one job and are handed what they need. This one assembles them. Everything that
//! touches the outside world comes in as [`Parts`]: [`run`] opens real disks and sockets, while a simulation
//! passes its own to [`run_with`]. A [`DevNode`] is a whole cluster of one node, for development and tests.
//!
//! # Starting
//!
//! The order matters:
//!
//! 1. The node binds its port and opens its data folder. A second process with the same address or folder
//!    fails here. The HTTP port opens before the folder, so that probes get an answer during a long
//!    recovery.
//! 2. The [`Replica`] starts, and brings its table up to date from the snapshot and the log.
//! 3. The [`Driver`] starts, and waits for this node to be elected. The [`observer`] keeps the gauges up to
//!    date.
//! 4. The [`server`] starts. A node without data already reports its status, because its peers need that to
//!    form a cluster, but it refuses Raft's messages.
//! 5. The [`Bootstrap`] forms or joins a cluster, unless the node is a member already.
//!
//! # Stopping
//!
//! A node runs until its caller stops it, its cluster refuses it, or it fails. A failure is a failed write or
//! a panic in a task that the node needs. The node does not try to continue after one, because its memory may
//! no longer match its disk (R10): [`run`] returns a [`RunError`], and the process has to exit.
//!
//! In every case the node first reports that it is not ready. A healthy leader then lets its transactions
//! finish and hands its leadership to another node; a failed one stops at once. [`shutdown`] has the steps.
//! None of them is needed for safety: killing the process only costs the cluster an election.

mod dev;
mod error;
mod observer;
mod parts;
mod server;
mod shutdown;
mod synthetic;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use unanimo_core::Address;
use unanimo_program::{ReloadSignal, export_with_readiness, watch_exporter};
use unanimo_transport::Acceptor;

use crate::cluster::{Bootstrap, ClusterNodes, LocalNode, OwnAddress};
use crate::config::{Config, LiveLimits, TlsConfig};
use crate::driver::Driver;
use crate::raft::{Cause, Replica, ReplicaOptions};
use crate::readiness::{Readiness, ReadinessSlot};
pub use dev::{DevError, DevNode};
pub use error::RunError;
use observer::observe;
pub use parts::Parts;
pub use server::IncomingConnections;
use server::Services;
use shutdown::Node;
pub use synthetic::SyntheticNode;

/// Runs one node until `shutdown` completes or the node fails.
pub async fn run(
    config: Config,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), RunError> {
    run_boxed(config, None, Box::pin(shutdown)).await
}

/// Like [`run`], and reloads the limits whenever `file` changes or `reload` asks for it.
pub async fn run_from(
    file: PathBuf,
    reload: ReloadSignal,
    config: Config,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), RunError> {
    run_boxed(config, Some((file, reload)), Box::pin(shutdown)).await
}

/// [`run`] without type parameters: the node is compiled here, and not again in each program that runs one.
fn run_boxed(
    config: Config,
    file: Option<(PathBuf, ReloadSignal)>,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), RunError>> {
    Box::pin(async move {
        let address: Address = config.listen.parse()?;
        // Bound first: a second process with the same address fails here, before it touches any file.
        let listener = TcpListener::bind((address.host(), address.port()))
            .await
            .map_err(|source| RunError::Listen {
                address: config.listen.clone(),
                source,
            })?;
        let readiness = ReadinessSlot::default();
        let exporter = match config.metrics_address {
            Some(address) => {
                let readiness = readiness.clone();
                let check = move || readiness.check().map_err(|why| why.to_string());
                Some(export_with_readiness(address, Arc::new(check)).await?)
            }
            None => None,
        };
        tracing::info!(data = %config.absolute_data().display(), "opening the data folder");
        let parts = Parts::real(&config)?;
        warn_about_plain_text(&config);
        let acceptor = Acceptor::new(listener).with_plain_text(config.tls.plain_text());
        let incoming = Box::new(acceptor.incoming_with(parts.credentials.clone()));
        let limits = LiveLimits::new(config.limits);
        if let Some(Err(error)) = file.map(|(file, reload)| limits.follow(file, reload)) {
            tracing::warn!(%error, "cannot watch the configuration file; limit changes require a restart");
        }
        run_node((config, limits), parts, incoming, readiness, exporter, shutdown).await
    })
}

/// Runs one node on the given parts, serving the connections of `incoming`.
pub async fn run_with(
    config: Config,
    parts: Parts,
    incoming: impl IncomingConnections,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), RunError> {
    let (incoming, readiness) = (Box::new(incoming), ReadinessSlot::default());
    let limits = LiveLimits::new(config.limits);
    run_node(
        (config, limits),
        parts,
        incoming,
        readiness,
        None,
        Box::pin(shutdown),
    )
    .await
}

async fn run_node(
    (config, limits): (Config, LiveLimits),
    mut parts: Parts,
    incoming: Box<dyn IncomingConnections>,
    slot: ReadinessSlot,
    mut exporter: Option<AbortOnDropHandle<()>>,
    shutdown: BoxFuture<'static, ()>,
) -> Result<(), RunError> {
    let (replica, raft) = Replica::start(replica_options(&config), parts.replica_parts()).await?;
    // A rebuilt table can now be marked complete: it records its last applied entry, and the log or the
    // snapshot has all later ones.
    std::mem::replace(&mut parts.rebuilt, Box::new(|| Ok(())))()?;
    crate::metrics::describe();
    crate::metrics::set_plain_text_accepted(config.accepts_plain_text());
    let driver = Driver::start(
        config.cluster.clone(),
        (limits, config.retention),
        replica.clone(),
        parts.connector.clone(),
        (parts.clock.clone(), parts.ids.clone()),
        // A leader that no majority has confirmed for two election timeouts accepts no transactions.
        Duration::from_millis(config.raft.election_max_ms * 2),
    );
    let (clock, credentials) = (parts.clock.clone(), parts.credentials.clone());
    if let Some(credentials) = &credentials {
        credentials.revoke(driver.revoked_certificates());
    }
    let disk = replica.disk().clone();
    let observer = observe(replica.clone(), driver.clone(), clock, credentials, disk.clone());
    let observer = tokio::spawn(replica.supervise("the metrics observer", observer));
    let observer = AbortOnDropHandle::new(observer);

    let local = LocalNode::new(&config, parts.ids.random() as u64);
    let nodes = ClusterNodes::new(local.clone(), replica.clone(), parts.connector.clone());
    let readiness = Readiness::new(replica.clone(), driver.clone());
    slot.fill(readiness.clone());
    // A node with data counts as admitted; a new one is admitted by the bootstrap.
    let admitted = Arc::new(AtomicBool::new(replica.is_formed()));
    let stopping = CancellationToken::new();
    let services = Services {
        config: &config,
        parts: &parts,
        local: local.clone(),
        replica: &replica,
        driver: &driver,
        nodes: nodes.clone(),
        readiness: readiness.clone(),
        admitted: admitted.clone(),
        disk,
        stopping: stopping.clone(),
    };
    let server = incoming.serve(services.routes(raft)?, stopping.clone());
    let server = tokio::spawn(replica.supervise("the server", server));
    tracing::info!(cluster = %config.cluster, node = %config.node, listen = config.listen, "serving");
    let own_address = OwnAddress::new(nodes).reconcile();
    let own_address = replica.supervise("the address update task", own_address);
    let own_address = AbortOnDropHandle::new(tokio::spawn(own_address));
    let node = Node {
        replica: replica.clone(),
        driver,
        readiness,
        server,
        stopping,
        background: [observer, own_address],
    };

    let (folder, connector) = (parts.folder.clone(), parts.connector.clone());
    let bootstrap = Bootstrap::new(local, &config, replica.clone(), folder, connector, admitted);
    let result = tokio::select! {
        biased;
        result = until_stopped(&replica, bootstrap, shutdown) => result,
        reason = watch_exporter(exporter.as_mut()) => Err(RunError::Panicked(reason)),
    };
    node.stop(result).await
}

fn warn_about_plain_text(config: &Config) {
    if !config.accepts_plain_text() {
        return;
    }
    let listen = &config.listen;
    match &config.tls {
        TlsConfig::Off => tracing::warn!(
            listen,
            "connections are neither encrypted nor authenticated: any program that reaches this port can change the cluster. Set \
             the configuration key certificates"
        ),
        TlsConfig::On { .. } => tracing::warn!(
            listen,
            "plain text is accepted, too, and its callers are not authenticated. Once all callers have certificates, \
             remove tls = \"offered\""
        ),
    }
}

fn replica_options(config: &Config) -> ReplicaOptions {
    let mut options = ReplicaOptions::new(config.cluster.clone(), config.node, config.address().to_owned());
    // A node that has lost its disk must not vote or acknowledge as if it were new, so an empty node refuses
    // Raft messages until the bootstrap admits it.
    options.answer_when_new = false;
    options.peers.clone_from(&config.peers);
    options.folder.clone_from(&config.data);
    options.heartbeat_ms = config.raft.heartbeat_ms;
    options.election_min_ms = config.raft.election_min_ms;
    options.election_max_ms = config.raft.election_max_ms;
    options.snapshot_every_entries = config.raft.snapshot_every_entries;
    options.keep_entries = config.raft.keep_entries;
    options
}

/// Waits for a signal to stop, a failure, or a refusal by the cluster.
async fn until_stopped(
    replica: &Replica,
    bootstrap: Bootstrap,
    shutdown: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let mut failed = replica.watch_failure();
    let failed = async {
        match failed.wait_for(Option::is_some).await {
            Ok(cause) => cause.clone(),
            Err(_) => None,
        }
    };
    // Each branch ends the process, so cancelling the others loses nothing.
    tokio::select! {
        () = shutdown => Ok(()),
        cause = failed => Err(match cause {
            Some(cause @ Cause::Panic { .. }) => RunError::Panicked(cause.to_string()),
            Some(Cause::Storage(reason)) => RunError::StorageFailed(reason),
            None => RunError::StorageFailed("the replica was dropped".to_owned()),
        }),
        error = bootstrap.run() => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tokio::task::JoinHandle;
    use tonic::transport::server::TcpIncoming;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_exits_with_the_reason_when_its_exporter_panics() {
        let folder = TempDir::new().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let text = format!(
            "cluster = \"test\"\nnode = 1\nlisten = \"{address}\"\ndata = \"{}\"\n\
             [[peers]]\nnode = 1\naddress = \"{address}\"\n[raft]\nlog_segment_mib = 8\n",
            folder.path().join("data").display()
        );
        let config = Config::parse(&text, &folder.path().join("node.toml")).unwrap();
        let (parts, limits) = (Parts::real(&config).unwrap(), LiveLimits::new(config.limits));
        let exporter: JoinHandle<()> = tokio::spawn(async { panic!("injected panic") });
        let running = Box::pin(run_node(
            (config, limits),
            parts,
            Box::new(TcpIncoming::from(listener)),
            ReadinessSlot::default(),
            Some(AbortOnDropHandle::new(exporter)),
            Box::pin(std::future::pending::<()>()),
        ));
        let ended = tokio::time::timeout(Duration::from_secs(60), running).await;
        let error = ended.unwrap().unwrap_err().to_string();
        for expected in ["the metrics exporter", "injected panic", "Start it again"] {
            assert!(error.contains(expected), "{error}");
        }
    }
}
