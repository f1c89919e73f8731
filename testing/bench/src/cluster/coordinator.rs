//! A coordinator node as a process: the real node, with its forced writes counted.

use std::path::Path;

use bank_transfer::BoxError;
use bank_transfer::banks::process::listen;
use unanimo_coordinator::{Config, Parts, run_with};
use unanimo_transport::{Acceptor, Keepalive};

use crate::system::probe::Probe;
use crate::system::syncs::Syncs;
use crate::wire::probe_server::ProbeServer;

/// Runs a node until it fails. The probe has its own address, so the node's own server stays unchanged.
pub async fn serve(config: &Path, probe: &str) -> Result<(), BoxError> {
    let config = Config::load(config)?;
    let listener = Acceptor::new(listen(&config.listen).await?);
    let probe = Acceptor::new(listen(probe).await?);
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
