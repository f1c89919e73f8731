//! A bank as a process: its accounts, the participant library, and one server for both.

use std::path::PathBuf;
use std::sync::Arc;

use reference_bank::Books;
use reference_bank::bank::Bank;
use thiserror::Error;
use tokio::net::TcpListener;
use tower::Layer as _;
use unanimo_core::{ClusterId, ParticipantId};
use unanimo_journal::{OpenError, RealDisk};
use unanimo_participant::{
    Credentials, CredentialsError, DiskExecutor, JoinLayer, Participant, ParticipantOptions, Parts,
    StartError, StopReason,
};
use unanimo_table::{Checkpointer, PackedTable, SledOptions, SledTable, Table, TableError, WriteBackTable};
use unanimo_transport::{Keepalive, SystemClock, TcpConnector};

use super::change_journal::ChangeJournal;
use super::json::JsonBank;
use super::work::Work;
use super::{BANK, MariaDbBank, PostgresBank};
use crate::databases::{AdapterSettings, BankKind, DatabaseUrl};
use crate::system::probe::Probe;
use crate::system::syncs::Syncs;
use crate::wire::bank_server::{self, BankServer};
use crate::wire::probe_server::ProbeServer;

/// Configuration of a bank.
#[derive(Clone, Debug)]
pub struct BankConfig {
    /// The bank's participant id.
    pub name: ParticipantId,
    /// The bank's cluster.
    pub cluster: ClusterId,
    /// Listen address, as `host:port`.
    pub listen: String,
    /// The address at which coordinators reach the bank.
    pub advertise: String,
    /// Every coordinator node as `host:port`.
    pub coordinators: Vec<String>,
    /// The bank's data folder.
    pub data: PathBuf,
    /// The folder with the bank's certificate. None for plaintext.
    pub certificates: Option<PathBuf>,
    /// The database server that holds the bank's accounts; `None` if they are in the data folder.
    pub database: Option<DatabaseUrl>,
    /// The settings of the bank's database adapter.
    pub adapter: AdapterSettings,
}

/// A bank failed to start, or stopped.
#[derive(Debug, Error)]
pub enum ServingError {
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The listen address, as configured.
        address: String,
        /// The error of the bind.
        source: std::io::Error,
    },
    /// The data folder cannot be used, or a thread cannot be started.
    #[error("cannot use the data folder {}: {source}", path.display())]
    Data {
        /// The configured data folder.
        path: PathBuf,
        /// The error that the operating system reported.
        source: std::io::Error,
    },
    /// The certificate cannot be used.
    #[error(transparent)]
    Certificate(#[from] CredentialsError),
    /// A table cannot be opened.
    #[error("cannot open a table: {0}")]
    Table(#[from] TableError),
    /// The journal of changes cannot be read.
    #[error(transparent)]
    Changes(#[from] OpenError),
    /// The PostgreSQL server cannot be used.
    #[error(transparent)]
    Postgres(#[from] unanimo_postgres::ConnectError),
    /// The MariaDB server cannot be used.
    #[error(transparent)]
    MariaDb(#[from] unanimo_mariadb::ConnectError),
    /// The tables of an escrow cannot be created or used.
    #[error("cannot set up the escrow: {0}")]
    Escrow(unanimo_postgres::BoxError),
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

/// Runs a bank until it fails.
pub async fn serve(config: BankConfig) -> Result<(), ServingError> {
    let listener = TcpListener::bind(&config.listen)
        .await
        .map_err(|source| ServingError::Listen {
            address: config.listen.clone(),
            source,
        })?;
    let syncs = Syncs::default();
    let kind = config.adapter.kind;
    let options = config.participant_options()?;
    // Banks on PostgreSQL keep their journal in the database, all others in a data folder.
    if let Some(DatabaseUrl::Postgres(url)) = &config.database {
        let bank = PostgresBank::connect(url, &options, config.adapter).await?;
        let participant = match kind.unwrap_or(BankKind::Prepared) {
            BankKind::Prepared => Participant::start(options, bank.postgres.clone()).await?,
            BankKind::Reservations => Participant::start(options, bank.reservations()).await?,
            BankKind::Escrow => {
                Participant::start(options, bank.escrow().await.map_err(ServingError::Escrow)?).await?
            }
        };
        return serve_with(listener, participant, bank, syncs).await;
    }
    let options = options.with_folder(config.participant_folder());
    let parts = participant_parts(&config, &syncs)?;
    if let Some(DatabaseUrl::MariaDb(url)) = &config.database {
        let (bank, participant) = match kind.unwrap_or(BankKind::Reservations) {
            BankKind::Prepared => {
                let (bank, xa) = MariaDbBank::with_xa(url, &options, config.adapter).await?;
                (bank, Participant::start_with(options, parts, xa).await?)
            }
            BankKind::Reservations => {
                let (bank, manager) = MariaDbBank::with_reservations(url, &options, config.adapter).await?;
                (bank, Participant::start_with(options, parts, manager).await?)
            }
            BankKind::Escrow => {
                let connected = MariaDbBank::with_escrow(url, &options, config.adapter).await;
                let (bank, manager) = connected.map_err(ServingError::Escrow)?;
                (bank, Participant::start_with(options, parts, manager).await?)
            }
        };
        return serve_with(listener, participant, bank, syncs).await;
    }
    let bank = open_bank(&config, &syncs)?;
    let manager = JsonBank(bank.clone(), Work::new(config.adapter));
    let participant = Participant::start_with(options, parts, manager).await?;
    serve_with(listener, participant, bank, syncs).await
}

/// The parts that `Participant::start` opens, with their forced writes counted.
fn participant_parts(config: &BankConfig, syncs: &Syncs) -> Result<Parts, ServingError> {
    let folder = config.participant_folder();
    let branches = open_table(syncs, folder.join("branches"), "packed branch")?;
    let (branches, writer) = WriteBackTable::new(Arc::new(PackedTable::new(branches)));
    drop(writer.spawn().map_err(|source| config.data_error(source))?);
    let journal = RealDisk::open(folder.join("journal")).map_err(|source| config.data_error(source))?;
    Ok(Parts {
        disk: syncs.count_disk(Arc::new(journal)),
        table: Arc::new(branches),
        connector: TcpConnector::shared(),
        clock: SystemClock::shared(),
        seed: rand::random(),
        random: rand::random(),
        writing: DiskExecutor::Threads,
    })
}

fn open_bank(config: &BankConfig, syncs: &Syncs) -> Result<Bank, ServingError> {
    let sled = open_table(syncs, config.data.join("accounts"), "packed accounts")?;
    // The background writer is not started, because each of its small batches would rewrite whole blocks for
    // a few accounts. A checkpoint writes the blocks more efficiently, since most accounts have changed by
    // then.
    let (accounts, _) = WriteBackTable::new(Arc::new(PackedTable::new(sled)));
    let accounts: Arc<dyn Table> = Arc::new(accounts);
    let (checkpointer, writer) = Checkpointer::new(Arc::clone(&accounts));
    // The thread exits when the last handle to the checkpointer is dropped.
    drop(writer.spawn().map_err(|source| config.data_error(source))?);
    let changes = RealDisk::open(config.data.join("changes")).map_err(|source| config.data_error(source))?;
    let changes = syncs.count_disk(Arc::new(changes));
    let mut books = Books::new(BANK, accounts);
    let (journal, writer) = ChangeJournal::open(changes, &mut books, checkpointer.clone())?;
    drop(writer.spawn().map_err(|source| config.data_error(source))?);
    drop(tokio::spawn(journal.clone().run_callbacks()));
    Ok(Bank::with_durability(books, checkpointer, Arc::new(journal)))
}

async fn serve_with(
    listener: TcpListener,
    participant: Participant,
    bank: impl bank_server::Bank,
    syncs: Syncs,
) -> Result<(), ServingError> {
    let incoming = participant.incoming(listener);
    let server = Keepalive::default()
        .server()
        .add_service(participant.service())
        .add_service(JoinLayer::new(&participant).layer(BankServer::new(bank)))
        .add_service(ProbeServer::new(Probe::new(syncs)))
        .serve_with_incoming(incoming);
    // The process ends when either future completes, so dropping the other loses nothing.
    tokio::select! {
        served = server => Ok(served?),
        reason = participant.stopped() => Err(ServingError::Stopped(reason)),
    }
}

impl BankConfig {
    fn participant_folder(&self) -> PathBuf {
        self.data.join("participant")
    }

    /// The participant's options, without a data folder.
    fn participant_options(&self) -> Result<ParticipantOptions, CredentialsError> {
        let (cluster, name) = (self.cluster.clone(), self.name.clone());
        let mut options =
            ParticipantOptions::without_folder(cluster, name, &self.advertise, &self.coordinators);
        options.in_flight = self.adapter.bank_in_flight.map_or(options.in_flight, usize::from);
        Ok(match &self.certificates {
            Some(folder) => options.with_credentials(Credentials::open(folder)?),
            None => options,
        })
    }

    fn data_error(&self, source: std::io::Error) -> ServingError {
        ServingError::Data {
            path: self.data.clone(),
            source,
        }
    }
}

fn open_table(syncs: &Syncs, folder: PathBuf, name: &'static str) -> Result<Arc<dyn Table>, TableError> {
    let opened = SledTable::open(folder, SledOptions::new(name))?;
    Ok(syncs.count_table(Arc::new(opened.table)))
}
