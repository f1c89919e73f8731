//! A store as a process: its cells, its participant, and one server for both.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;
use tokio::net::TcpListener;
use tower::Layer as _;
use unanimo_core::{ClusterId, ParticipantId};
use unanimo_participant::{
    Credentials, CredentialsError, JoinLayer, Participant, ParticipantOptions, ResourceManager, StartError,
    StopReason,
};
use unanimo_program::until_terminated;
use unanimo_table::{Checkpointer, SledOptions, SledTable, Table, TableError};
use unanimo_transport::Keepalive;

use super::Cells;
use super::backend::Backend;
use super::database::{IN_FLIGHT, MariaDbCells, PostgresCells, ReservedCells};
use super::nested::OtherStores;
use super::recording_journal::DecisionTimes;
use super::reply_log::ReplyLog;
use super::service::StoreService;
use super::tap::Tap;
use crate::tap::tap_server::TapServer;
use crate::wire::store_server::StoreServer;

/// The path of the cells' table, relative to a store's data folder.
pub(crate) const CELLS: &str = "cells";

/// Configuration of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The id under which the store takes part in transactions.
    pub name: ParticipantId,
    /// The store's cluster.
    pub cluster: ClusterId,
    /// Listen address, as `host:port`.
    pub listen: String,
    /// Advertised address.
    pub address: String,
    /// Every coordinator node as `host:port`.
    pub coordinators: Vec<String>,
    /// The folder for the state that survives a restart.
    pub data: PathBuf,
    /// The file in which the store records its replies, on a different disk from its data.
    pub reply_log: PathBuf,
    /// The folder with the store's certificate. None for plain text.
    pub certificates: Option<PathBuf>,
    /// The connection string of the database that holds the cells. None keeps the cells in the data folder.
    pub database: Option<String>,
    /// Whether the participant also keeps its journal in that database, so that several processes can share
    /// the journal.
    pub without_folder: bool,
    /// The size of the participant's journal segments. None for the default.
    pub segment_mib: Option<u16>,
}

/// A store failed to start, or stopped.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The listen address, as configured.
        address: String,
        /// The error of the bind.
        source: std::io::Error,
    },
    /// The data folder or the file of recorded replies cannot be created, or a thread cannot be started.
    #[error("cannot use {}: {source}", path.display())]
    Data {
        /// The folder or file.
        path: PathBuf,
        /// The error that the operating system reported.
        source: std::io::Error,
    },
    /// The cells cannot be opened.
    #[error("cannot open the cells: {0}")]
    Table(#[from] TableError),
    /// The cells are damaged and cannot be rebuilt.
    #[error(
        "the cells were damaged; the damaged files were moved to {}. The cluster refuses older copies of the data folder; \
         see docs/operations/runbook.md, \"Lost or old participant data\"",
        set_aside.display()
    )]
    SetAside {
        /// The folder with the damaged table.
        set_aside: PathBuf,
    },
    /// The certificate cannot be used.
    #[error(transparent)]
    Certificate(#[from] CredentialsError),
    /// The store cannot connect to PostgreSQL.
    #[error(transparent)]
    Postgres(#[from] unanimo_postgres::ConnectError),
    /// The store cannot connect to MariaDB.
    #[error(transparent)]
    MariaDb(#[from] unanimo_mariadb::ConnectError),
    /// The participant failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The participant stopped.
    #[error("the participant stopped: {0}")]
    Stopped(StopReason),
    /// The signal handlers for a graceful shutdown cannot be installed.
    #[error("cannot listen for signals: {source}")]
    Signals {
        /// Why the handlers could not be installed.
        source: std::io::Error,
    },
    /// The server failed.
    #[error("the server failed: {0}")]
    Server(#[from] tonic::transport::Error),
}

/// Runs a store until it is terminated (SIGTERM, SIGINT) or fails.
pub async fn run(config: StoreConfig) -> Result<(), StoreError> {
    let terminated = until_terminated().map_err(|source| StoreError::Signals { source })?;
    // Bound first: a second process at the same address fails here, before it touches any file.
    let listener = TcpListener::bind(&config.listen)
        .await
        .map_err(|source| StoreError::Listen {
            address: config.listen.clone(),
            source,
        })?;
    let log = ReplyLog::open(&config.reply_log).map_err(|source| StoreError::Data {
        path: config.reply_log.clone(),
        source,
    })?;
    std::fs::create_dir_all(&config.data).map_err(|source| StoreError::Data {
        path: config.data.clone(),
        source,
    })?;
    let replies = Arc::new(log);
    let mut options = ParticipantOptions::new(
        config.cluster,
        config.name,
        config.address,
        config.coordinators,
        config.data.join("participant"),
    );
    options.allow_plain_text = config.certificates.is_none();
    if let Some(mib) = config.segment_mib {
        options.segment_bytes = u64::from(mib) << 20;
    }
    let process = StoreProcess {
        listener,
        terminated,
        replies: Arc::clone(&replies),
        certificates: config.certificates,
    };
    let Some(url) = config.database else {
        let cells = open(&config.data)?;
        return process.serve(options, cells.clone(), cells).await;
    };
    options.in_flight = IN_FLIGHT;
    if config.without_folder {
        // Has the effect of `ParticipantOptions::without_folder`.
        options.data = None;
    }
    if url.starts_with("postgres") {
        let cells = PostgresCells::connect(&url, &options).await?;
        let manager = cells.postgres.clone();
        process
            .serve(options, DecisionTimes { manager, replies }, cells)
            .await
    } else if config.without_folder {
        let cells = ReservedCells::connect(&url, &options).await?;
        let manager = cells.reservations.clone();
        process
            .serve(options, DecisionTimes { manager, replies }, cells)
            .await
    } else {
        let cells = MariaDbCells::connect(&url, &options).await?;
        let manager = cells.xa.clone();
        process
            .serve(options, DecisionTimes { manager, replies }, cells)
            .await
    }
}

/// The state of a store before it opens its cells.
struct StoreProcess<T> {
    listener: TcpListener,
    terminated: T,
    replies: Arc<ReplyLog>,
    certificates: Option<PathBuf>,
}

impl<T: Future<Output = ()>> StoreProcess<T> {
    /// Runs the participant until it is terminated or fails.
    async fn serve(
        self,
        options: ParticipantOptions,
        manager: impl ResourceManager,
        backend: impl Backend,
    ) -> Result<(), StoreError> {
        let name = options.name.clone();
        let credentials = self.certificates.map(Credentials::open).transpose()?;
        let options = match credentials.clone() {
            Some(credentials) => options.with_credentials(credentials),
            None => options,
        };
        // This returns once the locks of all prepared transactions are restored.
        let participant = Participant::start(options, manager).await?;
        tracing::info!(participant = %name, "serving");
        let service = StoreService {
            backend,
            participant: participant.clone(),
            others: OtherStores::new(credentials),
            replies: Arc::clone(&self.replies),
        };
        // The process exits as soon as one of these futures completes, so dropping the other futures loses
        // nothing.
        tokio::select! {
            served = serve(service, Tap::with_reply_log(self.replies), self.listener) => served,
            reason = participant.stopped() => Err(StoreError::Stopped(reason)),
            () = self.terminated => {
                participant.shutdown().await;
                Ok(())
            }
        }
    }
}

fn open(data: &Path) -> Result<Cells, StoreError> {
    let unusable = |source| StoreError::Data {
        path: data.to_owned(),
        source,
    };
    let opened = SledTable::open(data.join(CELLS), SledOptions::new("cells"))?;
    if let Some(set_aside) = opened.set_aside {
        return Err(StoreError::SetAside { set_aside });
    }
    let table: Arc<dyn Table> = Arc::new(opened.table);
    let (checkpointer, writer) = Checkpointer::new(Arc::clone(&table));
    // The thread ends when the last handle on the checkpointer is dropped.
    drop(writer.spawn().map_err(unusable)?);
    Ok(Cells::new(table, checkpointer))
}

async fn serve<B: Backend>(
    service: StoreService<B>,
    tap: Tap,
    listener: TcpListener,
) -> Result<(), StoreError> {
    let participant = service.participant.clone();
    let (join, incoming) = (JoinLayer::new(&participant), participant.incoming(listener));
    let router = Keepalive::default()
        .server()
        .add_service(tap.wrap(participant.service()))
        .add_service(TapServer::new(tap))
        .add_service(participant.health_service())
        .add_service(join.layer(StoreServer::new(service)));
    Ok(router.serve_with_incoming(incoming).await?)
}
