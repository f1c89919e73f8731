//! Counts the forced writes of a database server for each promise (Yes vote) of a bank, on an otherwise idle
//! server.

use std::time::Duration;

use bank_transfer::banks::database::{Database, connect_to_postgres};
use reference_bank::Operation;
use tokio::time::{Instant, sleep};
use tonic::Status;
use unanimo_core::{RequestHash, Timestamp, TransactionId};
use unanimo_harness::DatabaseProduct;
use unanimo_mariadb::MariaDb;
use unanimo_participant::shared_journal::Promise;
use unanimo_participant::{Bytes, ParticipantOptions, Preparation, ResourceManager};
use unanimo_postgres::BoxError;
use unanimo_postgres::tokio_postgres::Client;

use crate::bank::on_mariadb::AccountReservation;
use crate::bank::on_postgres::PostgresBank;
use crate::bank::tables::start_databases;
use crate::bank::to_operation;
use crate::cluster::world::new_folder;
use crate::{AdapterSettings, CLUSTER, ClusterSettings};

/// The number of promises to make: high enough that the server's background writes, a few each second, add at
/// most 1%.
const PROMISES: u32 = 500;
/// Timeout for the backend of a closed connection to exit.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The address of a participant that no coordinator calls.
const UNUSED_ADDRESS: &str = "127.0.0.1:9";

/// Forced writes of the server for each promise.
pub(super) async fn count_promise_writes(settings: &ClusterSettings) -> Result<f64, BoxError> {
    let folder = new_folder(&settings.folder)?;
    let databases = start_databases(settings.storage, None, folder.path(), 1, PROMISES).await?;
    let database = databases.first().ok_or("these banks have no database server")?;
    let mut options = ParticipantOptions::without_folder(
        CLUSTER.parse()?,
        "bank".parse()?,
        UNUSED_ADDRESS,
        [UNUSED_ADDRESS],
    );
    options.in_flight = PROMISES as usize;
    let writes = match database.server.product {
        DatabaseProduct::Postgres => count_on_postgres(&database.server.url, &options).await? as f64,
        // The options name a data folder, but no participant is started there.
        _ => count_on_mariadb(database, &options.with_folder("data")).await? as f64,
    };
    Ok(writes / f64::from(PROMISES))
}

async fn count_on_postgres(url: &str, options: &ParticipantOptions) -> Result<i64, BoxError> {
    let client = connect_to_postgres(url).await?;
    let connect = || PostgresBank::connect(url, options, AdapterSettings::default());
    // Creates the library's tables first, so that their forced writes are not counted.
    drop(connect().await?);
    let before = forced_writes(&client).await?;
    let bank = connect().await?.postgres;
    let journal = bank
        .shared_journal()
        .ok_or("the bank has no journal in its database")?;
    let standing = journal.heartbeat(UNUSED_ADDRESS).await?;
    journal.confirm(standing.witness.generation, None).await?;
    for (transaction, change) in changes()? {
        let record = Bytes::from_static(&[0; 200]);
        prepare(&bank, transaction, change).await?;
        let promised = journal.promise(transaction, RequestHash::NONE, record).await?;
        if !matches!(promised, Promise::Yes(_)) {
            return Err(format!("the bank refused to promise {change:?}: {promised:?}").into());
        }
    }
    drop((bank, journal));
    Ok(forced_writes(&client).await? - before)
}

async fn count_on_mariadb(database: &Database, options: &ParticipantOptions) -> Result<u64, BoxError> {
    let server = MariaDb::connect(&database.server.url, options).await?;
    let reservations = server.reservation(AccountReservation::default());
    let forced_writes = || database.number("show global status like 'Innodb_data_fsyncs'");
    let before = forced_writes().await?;
    for (transaction, change) in changes()? {
        prepare(&reservations, transaction, change).await?;
    }
    Ok(forced_writes().await? - before)
}

/// A debit of each account.
fn changes() -> Result<Vec<(TransactionId, Operation)>, Status> {
    (0..PROMISES)
        .map(|account| {
            let transaction = TransactionId::new(Timestamp::from_unix_ms(1), account.into());
            Ok((transaction, to_operation(account, -1)?))
        })
        .collect()
}

async fn prepare(
    bank: &impl ResourceManager,
    transaction: TransactionId,
    change: Operation,
) -> Result<(), BoxError> {
    match bank.prepare(transaction, change.encode()).await? {
        Preparation::Yes { .. } => Ok(()),
        refused => Err(format!("the bank refused to prepare {change:?}: {refused:?}").into()),
    }
}

/// The number of forced writes so far. The server may not report a connection's writes until the connection
/// ends, so all other connections have to be closed first.
async fn forced_writes(client: &Client) -> Result<i64, BoxError> {
    let others = "select count(*) from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()";
    let began = Instant::now();
    while client.query_one(others, &[]).await?.try_get::<_, i64>(0)? > 0 {
        if began.elapsed() > TIMEOUT {
            return Err("timed out waiting for the backends of closed connections to exit".into());
        }
        sleep(Duration::from_millis(5)).await;
    }
    let version = "select current_setting('server_version_num')::int";
    let version: i32 = client.query_one(version, &[]).await?.try_get(0)?;
    let query = if version >= 180_000 {
        // The context `init` counts the creation of WAL segments, which `wal_sync` leaves out.
        "select sum(fsyncs)::bigint from pg_stat_io where object = 'wal' and context = 'normal'"
    } else {
        "select wal_sync from pg_stat_wal"
    };
    Ok(client.query_one(query, &[]).await?.try_get(0)?)
}
