//! A coordinator node as a process: the real node, with its forced writes counted.

use std::path::Path;

use thiserror::Error;
use tokio::net::TcpListener;
use unanimo_coordinator::{Config, ConfigError, Parts, RunError, run_with};
use unanimo_transport::{Acceptor, Keepalive};

use crate::system::probe::Probe;
use crate::system::syncs::Syncs;
use crate::wire::probe_server::ProbeServer;

/// A coordinator failed to start, or stopped.
#[derive(Debug, Error)]
pub enum CoordinatorError {
    /// The configuration file is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The listen address, as configured.
        address: String,
        /// The error of `bind`.
        source: std::io::Error,
    },
    /// The node failed.
    #[error(transparent)]
    Run(#[from] RunError),
    /// The server of the probe failed.
    #[error("the probe's server failed: {0}")]
    Probe(#[from] tonic::transport::Error),
}

/// Runs a node until it fails. The probe has its own address, so the node's own server stays unchanged.
pub async fn serve(config: &Path, probe: &str) -> Result<(), CoordinatorError> {
    let config = Config::load(config)?;
    let (listener, probe) = (listen(&config.listen).await?, listen(probe).await?);
    let syncs = Syncs::default();
    let mut parts = Parts::real(&config)?;
    parts.folder = syncs.count_disk(parts.folder);
    parts.log = syncs.count_disk(parts.log);
    parts.snapshots = syncs.count_disk(parts.snapshots);
    parts.table = syncs.count_table(parts.table);
    let probe = Keepalive::default()
        .server()
        .add_service(ProbeServer::new(Probe::new(syncs)))
        .serve_with_incoming(probe.incoming());
    let incoming = listener.incoming_with(parts.credentials.clone());
    // The process ends when the node or the probe's server stops.
    tokio::select! {
        ran = run_with(config, parts, incoming, std::future::pending()) => Ok(ran?),
        served = probe => Ok(served?),
    }
}

async fn listen(address: &str) -> Result<Acceptor, CoordinatorError> {
    let listener = TcpListener::bind(address)
        .await
        .map_err(|source| CoordinatorError::Listen {
            address: address.to_owned(),
            source,
        })?;
    Ok(Acceptor::new(listener))
}
