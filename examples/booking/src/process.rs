//! One service as a process: its inventory, its participant, and one server for both.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;
use tokio::net::TcpListener;
use tower::Layer as _;
use unanimo::participant::{StartError, StopReason};
use unanimo::{Cluster, ClusterError, JoinLayer, Participant};
use unanimo_table::{Checkpointer, SledOptions, SledTable, Table, TableError};
use unanimo_transport::{Acceptor, Keepalive};

use crate::ServiceKind;
use crate::crash::{CrashLayer, CrashPlan};
use crate::inventory::{Inventory, InventoryError};
use crate::service::ServiceHandler;
use crate::wire::hotel_server::HotelServer;
use crate::wire::ledger_server::LedgerServer;
use crate::wire::payment_server::PaymentServer;
use crate::wire::seats_server::SeatsServer;

/// Configuration of a service.
#[derive(Clone, Debug)]
pub struct ServiceConfig {
    /// The service to run.
    pub service_kind: ServiceKind,
    /// The service's cluster.
    pub cluster: Cluster,
    /// Listen address, which is also the advertised one, as `host:port`.
    pub listen: String,
    /// The folder for the state that survives a restart.
    pub data: PathBuf,
    /// The crash to inject.
    pub crashes: CrashPlan,
}

/// A service failed to start, or stopped.
#[derive(Debug, Error)]
pub enum ServiceError {
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The listen address, as configured.
        address: String,
        /// The error of `bind`.
        source: std::io::Error,
    },
    /// The data folder cannot be created, or a thread cannot be started.
    #[error("cannot use the data folder {}: {source}", path.display())]
    Data {
        /// The configured data folder.
        path: PathBuf,
        /// The error that the operating system reported.
        source: std::io::Error,
    },
    /// The ledger cannot be opened.
    #[error("cannot open the ledger: {0}")]
    Table(#[from] TableError),
    /// The ledger is damaged, and cannot be rebuilt.
    #[error(
        "the ledger was damaged; the damaged files were moved to {}. The cluster refuses older copies of the data folder; \
         docs/operations/runbook.md, \"Lost or old participant data\", has the procedure",
        set_aside.display()
    )]
    SetAside {
        /// The folder with the damaged ledger.
        set_aside: PathBuf,
    },
    /// The ledger cannot be read.
    #[error(transparent)]
    Inventory(#[from] InventoryError),
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] ClusterError),
    /// The participant failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The participant stopped.
    #[error("the participant stopped: {0}")]
    Stopped(StopReason),
    /// The server failed.
    #[error("the server failed: {0}")]
    Server(#[from] tonic::transport::Error),
}

/// Runs a service until it fails.
pub async fn run(config: ServiceConfig) -> Result<(), ServiceError> {
    // Binds the listener first, so that a second service at the same address fails before it touches any
    // file.
    let listener = TcpListener::bind(&config.listen)
        .await
        .map_err(|source| ServiceError::Listen {
            address: config.listen.clone(),
            source,
        })?;
    let inventory = open(config.service_kind, &config.data)?;
    let options = config
        .cluster
        .participant(config.service_kind.as_str(), config.listen)?;
    let options = options.with_folder(config.data.join("participant"));
    // `Participant::start` returns once the holds of all prepared transactions are restored.
    let participant = Participant::start(options, inventory.clone()).await?;
    tracing::info!(service = %config.service_kind, "serving");
    let service = ServiceHandler {
        inventory,
        participant: participant.clone(),
        crashes: config.crashes,
    };
    // The process ends when either future completes, so dropping the other loses nothing.
    tokio::select! {
        served = serve(service, listener) => served,
        reason = participant.stopped() => Err(ServiceError::Stopped(reason)),
    }
}

fn open(service_kind: ServiceKind, data: &Path) -> Result<Inventory, ServiceError> {
    let unusable = |source| ServiceError::Data {
        path: data.to_owned(),
        source,
    };
    std::fs::create_dir_all(data).map_err(unusable)?;
    let opened = SledTable::open(data.join("ledger"), SledOptions::new("ledger"))?;
    if let Some(set_aside) = opened.set_aside {
        return Err(ServiceError::SetAside { set_aside });
    }
    let table: Arc<dyn Table> = Arc::new(opened.table);
    let (checkpointer, writer) = Checkpointer::new(Arc::clone(&table));
    // The thread exits when the last handle to the checkpointer is dropped.
    drop(writer.spawn().map_err(unusable)?);
    Ok(Inventory::open(service_kind, table, checkpointer)?)
}

async fn serve(service: ServiceHandler, listener: TcpListener) -> Result<(), ServiceError> {
    let participant = service.participant.clone();
    let join = JoinLayer::new(&participant);
    let router = Keepalive::default()
        .server()
        .layer(CrashLayer(service.crashes.clone()))
        .add_service(participant.service())
        .add_service(participant.health_service())
        .add_service(LedgerServer::new(service.clone()));
    let router = match service.inventory.service_kind() {
        ServiceKind::Seats => router.add_service(join.layer(SeatsServer::new(service))),
        ServiceKind::Hotel => router.add_service(join.layer(HotelServer::new(service))),
        ServiceKind::Payment => router.add_service(join.layer(PaymentServer::new(service))),
    };
    let incoming = Acceptor::new(listener).incoming();
    Ok(router.serve_with_incoming(incoming).await?)
}
