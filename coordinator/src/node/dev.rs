//! A cluster of one node on loopback, which needs no configuration: `unanimo dev`, and the `TestCluster` of
//! the crate `unanimo`.
//!
//! It is an ordinary node, with forced writes and the default limits. It has a runtime of its own, so it
//! works the same whichever runtime starts it, and can be stopped by a drop, even while that runtime is
//! blocked. It installs no signal handler, log subscriber or metrics recorder.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use std::{fs, io, thread};

use futures::future::BoxFuture;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use unanimo_core::{Address, UnexpandedPath, check_expanded};
use unanimo_transport::Acceptor;

use super::{IncomingConnections, Parts, RunError, run_node};
use crate::config::{Config, ConfigError, LiveLimits};
use crate::readiness::ReadinessSlot;

/// The file that marks a data folder as that of a development cluster.
const MARKER: &str = "unanimo-dev";

/// How often the start checks whether the node leads.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Worker threads of the node. Few, because a test program runs many nodes at once.
const WORKERS: usize = 2;

/// A running cluster of one node. Dropping it stops the node, and blocks until its files are closed.
pub struct DevNode {
    address: SocketAddr,
    data: PathBuf,
    is_new: bool,
    stop: CancellationToken,
    ended: oneshot::Receiver<Result<(), DevError>>,
    /// Taken by the drop.
    thread: Option<thread::JoinHandle<()>>,
}

/// Why a [`DevNode`] could not start or had to stop.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DevError {
    /// Other machines could reach the address.
    #[error(
        "{0} is not a loopback address, and a development cluster authenticates nobody: listen on 127.0.0.1, or run `unanimo serve` \
         with certificates"
    )]
    NotLoopback(Address),
    /// The address cannot be bound.
    #[error(
        "cannot listen on {address}: {source}. If `unanimo dev` already runs there, use that one; otherwise choose another --listen"
    )]
    Listen {
        /// The requested address.
        address: String,
        /// Why listening failed.
        source: io::Error,
    },
    /// Another node runs on the data folder.
    #[error(
        "another `unanimo dev` runs on the data folder {}: use that one, or give this one its own --data",
        .0.display()
    )]
    InUse(PathBuf),
    /// The data folder has other contents.
    #[error(
        "{} has files that `unanimo dev` did not make, such as the data of a real node; nothing was changed. Name an empty or a new \
         folder with --data",
        .0.display()
    )]
    ForeignFolder(PathBuf),
    /// The data folder cannot be read or created.
    #[error("cannot use the data folder {}: {source}", folder.display())]
    Folder {
        /// The data folder.
        folder: PathBuf,
        /// The I/O error behind the failure.
        source: io::Error,
    },
    /// The path of the data folder is one that only a shell understands.
    #[error("invalid data folder: {0}")]
    UnexpandedPath(#[from] UnexpandedPath),
    /// The node refuses the bound address.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The system refuses to start the node's threads.
    #[error("cannot start the node's threads: {0}")]
    Threads(io::Error),
    /// The data is that of an earlier version, and cannot be upgraded.
    #[error("cannot raise the cluster to the level of this version: {0}")]
    Upgrade(String),
    /// The node has failed.
    #[error(transparent)]
    Node(#[from] RunError),
}

impl DevNode {
    /// The name of the cluster.
    pub const CLUSTER: &str = "dev";

    /// Starts the node on this loopback address, or on any free port. `data` is missing, empty, or the folder
    /// of an earlier start at any address. Returns when the node takes transactions, at the highest level.
    ///
    /// # Errors
    ///
    /// [`DevError`]; the node does not run.
    pub async fn start(listen: Option<&Address>, data: &Path) -> Result<Self, DevError> {
        let (listener, address) = bind(listen)?;
        check_expanded(data)?;
        let config = config(address, data)?;
        let data = config.absolute_data();
        let is_new = claim(&data)?;
        let stop = CancellationToken::new();
        let ((report_ready, ready), (report_end, ended)) = (oneshot::channel(), oneshot::channel());
        let running = run(config, listener, report_ready, stop.clone());
        let thread = thread::Builder::new().name("unanimo-dev".to_owned());
        // Nobody waits for the report after a drop.
        let thread = thread.spawn(move || drop(report_end.send(in_own_runtime(running))));
        let mut node = Self {
            address,
            data,
            is_new,
            stop,
            ended,
            thread: Some(thread.map_err(DevError::Threads)?),
        };
        if ready.await.is_err() {
            node.until_ended().await?;
            unreachable!("the node has ended without an error, although nothing has stopped it");
        }
        Ok(node)
    }

    /// The address of the node.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The data folder, as an absolute path.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Whether this start has made a new cluster.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Runs until `shutdown` completes or the node fails.
    ///
    /// # Errors
    ///
    /// [`DevError::Node`] if the node has failed.
    pub async fn run_until(mut self, shutdown: impl Future<Output = ()>) -> Result<(), DevError> {
        // Cancel safe: the channel keeps the report.
        tokio::select! {
            ended = self.until_ended() => return ended,
            () = shutdown => {}
        }
        self.stop.cancel();
        self.until_ended().await
    }

    async fn until_ended(&mut self) -> Result<(), DevError> {
        let panicked = |_| Err(RunError::Panicked("its main task has panicked".to_owned()).into());
        (&mut self.ended).await.unwrap_or_else(panicked)
    }
}

impl Drop for DevNode {
    fn drop(&mut self) {
        self.stop.cancel();
        // A panic of the thread has been printed, and a second one here could abort the process.
        let _ = self.thread.take().map(thread::JoinHandle::join);
    }
}

fn bind(listen: Option<&Address>) -> Result<(TcpListener, SocketAddr), DevError> {
    let bound = match listen {
        Some(address) if !address.is_loopback() => return Err(DevError::NotLoopback(address.clone())),
        Some(address) => TcpListener::bind((address.host(), address.port())),
        None => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)),
    };
    let bound = bound.and_then(|listener| {
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    });
    bound.map_err(|source| DevError::Listen {
        address: listen.map_or_else(|| "a free port".to_owned(), Address::to_string),
        source,
    })
}

/// Ignores the environment, whose variables are meant for a real node or for a service.
fn config(address: SocketAddr, data: &Path) -> Result<Config, ConfigError> {
    // The smallest segments, because they are preallocated before the node is ready.
    let text = format!(
        "cluster = \"{}\"\nnode = 1\nlisten = \"{address}\"\ndata = \".\"\n\
         peers = [{{ node = 1, address = \"{address}\" }}]\nraft = {{ log_segment_mib = 8 }}",
        DevNode::CLUSTER
    );
    let mut config = Config::parse(&text, Path::new("of unanimo dev"))?;
    // Set afterwards, because not every path can be written in TOML.
    config.data = data.to_owned();
    Ok(config)
}

/// Marks an empty folder, and refuses one that has files but no marker. Returns whether it was empty.
///
/// A real node's folder must not be opened, even if its cluster has the same name: this start would raise its
/// level, and move the node.
fn claim(folder: &Path) -> Result<bool, DevError> {
    let to_error = |source| DevError::Folder {
        folder: folder.to_owned(),
        source,
    };
    let marker = folder.join(MARKER);
    fs::create_dir_all(folder).map_err(to_error)?;
    if fs::read_dir(folder).map_err(to_error)?.next().is_none() {
        // Durable before any other file, or a power cut could leave a folder that the next start refuses.
        let marked = fs::File::create(&marker).and_then(|_| fs::File::open(folder)?.sync_all());
        return marked.map(|()| true).map_err(to_error);
    }
    match marker.try_exists().map_err(to_error)? {
        true => Ok(false),
        false => Err(DevError::ForeignFolder(folder.to_owned())),
    }
}

/// Returns when all tasks of the runtime have ended, too.
fn in_own_runtime(running: impl Future<Output = Result<(), DevError>>) -> Result<(), DevError> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(WORKERS).enable_all().build();
    runtime.map_err(DevError::Threads)?.block_on(running)
}

async fn run(
    config: Config,
    listener: TcpListener,
    ready: oneshot::Sender<()>,
    stop: CancellationToken,
) -> Result<(), DevError> {
    let listener = tokio::net::TcpListener::from_std(listener).map_err(|source| DevError::Listen {
        address: config.listen.clone(),
        source,
    })?;
    let parts = Parts::real(&config).map_err(|error| match error {
        RunError::Folder { source, .. } if source.kind() == io::ErrorKind::ResourceBusy => {
            DevError::InUse(config.absolute_data())
        }
        error => error.into(),
    })?;
    let incoming = Box::new(Acceptor::new(listener).incoming_with(None));
    let incoming = Box::new(WithoutLinger(incoming));
    let (limits, slot) = (LiveLimits::new(config.limits), ReadinessSlot::default());
    let stopped = Box::pin(stop.clone().cancelled_owned());
    let mut node = pin!(run_node(
        (config, limits),
        parts,
        incoming,
        slot.clone(),
        None,
        stopped
    ));
    // The node is polled again below, and an upgrade may be cancelled at any point.
    let upgraded = tokio::select! {
        ended = &mut node => return Ok(ended?),
        upgraded = lead_at_highest_level(&slot) => upgraded,
    };
    match upgraded {
        // Nobody waits if the start was cancelled.
        Ok(()) => _ = ready.send(()),
        Err(_) => stop.cancel(),
    }
    node.await?;
    upgraded
}

/// Waits until the node leads. Data of an earlier version is upgraded at once, because no other node has to
/// be waited for.
async fn lead_at_highest_level(slot: &ReadinessSlot) -> Result<(), DevError> {
    let driver = loop {
        match slot.driver() {
            Some(driver) if driver.is_ready() => break driver,
            Some(_) | None => sleep(POLL_INTERVAL).await,
        }
    };
    let upgraded = driver.finish_upgrade().await;
    upgraded
        .map(drop)
        .map_err(|error| DevError::Upgrade(error.to_string()))
}

/// Connections that a stopping node does not wait for. In a test their peers run on the runtime that the drop
/// blocks, so they would not close them.
struct WithoutLinger(Box<dyn IncomingConnections>);

impl IncomingConnections for WithoutLinger {
    fn serve(
        self: Box<Self>,
        routes: Routes,
        stop: CancellationToken,
    ) -> BoxFuture<'static, Result<(), tonic::transport::Error>> {
        let server = self.0.serve(routes, stop.clone());
        Box::pin(async move { stop.run_until_cancelled(server).await.unwrap_or(Ok(())) })
    }
}
