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
use super::{BANK, MariaDbBank, PostgresBank};
use crate::databases::{AdapterSettings, DatabaseUrl, IN_FLIGHT};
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
    /// Listen address, which is also the advertised one, as `host:port`.
    pub listen: String,
    /// Every coordinator node as `host:port`.
    pub coordinators: Vec<String>,
    /// The bank's data folder, which has to be new.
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
    let BankConfig {
        cluster,
        name,
        listen,
        coordinators,
        ..
    } = config.clone();
    // Banks on PostgreSQL keep their journal in the database, banks on MariaDB in a data folder.
    if let Some(DatabaseUrl::Postgres(url)) = &config.database {
        let mut options = ParticipantOptions::without_folder(cluster, name, listen, coordinators);
        options.in_flight = IN_FLIGHT;
        let bank = PostgresBank::connect(url, &options, config.adapter).await?;
        let participant = Participant::start(config.start_options(options)?, bank.postgres.clone()).await?;
        return serve_with(listener, participant, bank, syncs).await;
    }
    let folder = config.participant_folder();
    let options = ParticipantOptions::new(cluster, name, listen, coordinators, folder);
    let parts = participant_parts(&config, &syncs)?;
    if let Some(DatabaseUrl::MariaDb(url)) = &config.database {
        let bank = MariaDbBank::connect(url, &options, config.adapter).await?;
        let options = config.start_options(options)?;
        let participant = Participant::start_with(options, parts, bank.accounts.clone()).await?;
        return serve_with(listener, participant, bank, syncs).await;
    }
    let bank = open_bank(&config, &syncs)?;
    let participant =
        Participant::start_with(config.start_options(options)?, parts, JsonBank(bank.clone())).await?;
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

    /// Adds the bank's TLS certificate to the options, if it has one.
    fn start_options(&self, options: ParticipantOptions) -> Result<ParticipantOptions, CredentialsError> {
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
