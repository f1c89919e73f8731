//! A bank as a process, with its forced writes counted.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bank_transfer::BoxError;
use bank_transfer::banks::process;
use clap::Args;
use reference_bank::Books;
use reference_bank::bank::Bank;
use tonic::service::Routes;
use tower::Layer as _;
use unanimo_core::ParticipantId;
use unanimo_journal::RealDisk;
use unanimo_participant::{Credentials, DiskExecutor, JoinLayer, Participant, ParticipantOptions, Parts};
use unanimo_table::{Checkpointer, PackedTable, SledOptions, SledTable, Table, TableError, WriteBackTable};
use unanimo_transport::{SystemClock, TcpConnector};

use super::change_journal::ChangeJournal;
use super::on_files::JsonBank;
use super::on_mariadb::MariaDbBank;
use super::on_postgres::PostgresBank;
use super::operations::BANK;
use super::settings::AdapterSettings;
use super::work::Work;
use crate::CLUSTER;
use crate::system::probe::Probe;
use crate::system::syncs::Syncs;
use crate::wire::bank_server::{self, BankServer};
use crate::wire::probe_server::ProbeServer;

/// The arguments of the hidden subcommand `bank`.
#[derive(Debug, Args)]
pub struct BankArguments {
    #[arg(long)]
    name: ParticipantId,
    #[arg(long)]
    listen: String,
    /// The address at which coordinators reach the bank.
    #[arg(long)]
    advertise: String,
    #[arg(long, value_delimiter = ',')]
    coordinators: Vec<String>,
    #[arg(long)]
    data: PathBuf,
    #[arg(long)]
    certificates: Option<PathBuf>,
    #[arg(long)]
    postgres: Option<String>,
    #[arg(long, alias = "mysql")]
    mariadb: Option<String>,
    #[command(flatten)]
    adapter: AdapterSettings,
}

/// Runs a bank until it fails.
pub async fn serve(bank: BankArguments) -> Result<(), BoxError> {
    let listener = process::listen(&bank.listen).await?;
    let (syncs, settings, folder) = (Syncs::default(), bank.adapter, bank.data.join("participant"));
    let mut options =
        ParticipantOptions::without_folder(CLUSTER.parse()?, bank.name, bank.advertise, bank.coordinators);
    options.in_flight = settings.bank_in_flight.map_or(options.in_flight, usize::from);
    if let Some(certificates) = bank.certificates {
        options = options.with_credentials(Credentials::open(certificates)?);
    }
    // Banks on PostgreSQL keep their journal in the database, all others in a data folder.
    let (routes, participant, books) = if let Some(url) = &bank.postgres {
        let calls = PostgresBank::connect(url, &options, settings).await?;
        let participant = calls.start(options).await?;
        (routes(calls, &participant), participant, None)
    } else if let Some(url) = &bank.mariadb {
        let parts = participant_parts(&folder, &syncs)?;
        let (calls, participant) =
            MariaDbBank::start(url, options.with_folder(folder), parts, settings).await?;
        (routes(calls, &participant), participant, None)
    } else {
        let (parts, books) = (
            participant_parts(&folder, &syncs)?,
            open_bank(&bank.data, &syncs)?,
        );
        let manager = JsonBank(books.clone(), Work::new(settings));
        let participant = Participant::start_with(options.with_folder(folder), parts, manager).await?;
        (
            routes(books.clone(), &participant),
            participant,
            Some(books.into()),
        )
    };
    let routes = routes.add_service(ProbeServer::new(Probe::new(syncs)));
    process::serve(listener, participant, books, routes, pending()).await
}

fn routes(calls: impl bank_server::Bank, participant: &Participant) -> Routes {
    Routes::new(JoinLayer::new(participant).layer(BankServer::new(calls)))
}

/// The parts that `Participant::start` opens, with their forced writes counted.
fn participant_parts(folder: &Path, syncs: &Syncs) -> Result<Parts, BoxError> {
    let branches = open_table(syncs, folder.join("branches"), "packed branch")?;
    let (branches, writer) = WriteBackTable::new(Arc::new(PackedTable::new(branches)));
    drop(writer.spawn()?);
    let journal = RealDisk::open(folder.join("journal"))?;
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

fn open_bank(folder: &Path, syncs: &Syncs) -> Result<Bank, BoxError> {
    let sled = open_table(syncs, folder.join("accounts"), "packed accounts")?;
    // The background writer is not started, because each of its small batches would rewrite whole blocks for
    // a few accounts. A checkpoint writes the blocks more efficiently, since most accounts have changed by
    // then.
    let (accounts, _) = WriteBackTable::new(Arc::new(PackedTable::new(sled)));
    let accounts: Arc<dyn Table> = Arc::new(accounts);
    let (checkpointer, writer) = Checkpointer::new(Arc::clone(&accounts));
    // The thread exits when the last handle to the checkpointer is dropped.
    drop(writer.spawn()?);
    let changes = RealDisk::open(folder.join("changes"))?;
    let changes = syncs.count_disk(Arc::new(changes));
    let mut books = Books::new(BANK, accounts);
    let (journal, writer) = ChangeJournal::open(changes, &mut books, checkpointer.clone())?;
    drop(writer.spawn()?);
    drop(tokio::spawn(journal.clone().run_callbacks()));
    Ok(Bank::with_durability(books, checkpointer, Arc::new(journal)))
}

fn open_table(syncs: &Syncs, folder: PathBuf, name: &'static str) -> Result<Arc<dyn Table>, TableError> {
    let opened = SledTable::open(folder, SledOptions::new(name))?;
    Ok(syncs.count_table(Arc::new(opened.table)))
}
