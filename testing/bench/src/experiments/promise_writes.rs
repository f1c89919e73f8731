//! Counts the forced writes of a database server for each promise (Yes vote) of a bank, on an otherwise idle
//! server.

use std::time::Duration;

use reference_bank::Operation;
use tokio::time::{Instant, sleep};
use tonic::Status;
use unanimo_core::{RequestHash, Timestamp, TransactionId};
use unanimo_mariadb::mysql_async::Conn;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_participant::shared_journal::Promise;
use unanimo_participant::{Bytes, ParticipantOptions, Preparation, ResourceManager};
use unanimo_postgres::BoxError;
use unanimo_postgres::tokio_postgres::{Client, NoTls, connect};

use crate::ClusterSettings;
use crate::bank::{MariaDbBank, PostgresBank, to_operation};
use crate::cluster::world::{CLUSTER, new_folder};
use crate::databases::{AdapterSettings, DatabaseServer};

/// The number of promises to make: high enough that the server's background writes, a few each second, add at
/// most 1%.
const PROMISES: u32 = 500;
/// Timeout for the backend of a closed connection to exit.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The address of a participant that no coordinator calls.
const UNUSED_ADDRESS: &str = "127.0.0.1:9";

/// Forced writes of the server for each promise.
pub(crate) async fn count_promise_writes(settings: &ClusterSettings) -> Result<f64, BoxError> {
    let folder = new_folder(&settings.folder)?;
    let servers = settings.storage.start_servers(folder.path(), 1).await?;
    let writes = match servers.first() {
        Some(DatabaseServer::Postgres(server)) => count_on_postgres(&server.url("postgres")).await?,
        Some(DatabaseServer::MariaDb(server)) => count_on_mariadb(&server.url("main")).await?,
        None => return Err("these banks have no database server".into()),
    };
    Ok(writes as f64 / f64::from(PROMISES))
}

async fn count_on_postgres(url: &str) -> Result<i64, BoxError> {
    let (client, connection) = connect(url, NoTls).await?;
    // The task's result is ignored, because connection errors also reach the client. The task ends when the
    // client is dropped.
    tokio::spawn(connection);
    let mut options = ParticipantOptions::without_folder(
        CLUSTER.parse()?,
        "bank".parse()?,
        UNUSED_ADDRESS,
        [UNUSED_ADDRESS],
    );
    options.in_flight = PROMISES as usize;
    // Creates the tables first, so that their forced writes are not counted.
    let bank = PostgresBank::connect(url, &options, AdapterSettings::default()).await?;
    bank.open_accounts(PROMISES, 1).await?;
    drop(bank);
    let before = forced_writes(&client).await?;
    let bank = PostgresBank::connect(url, &options, AdapterSettings::default())
        .await?
        .postgres;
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

async fn count_on_mariadb(url: &str) -> Result<i64, BoxError> {
    // The options name a data folder, but no participant is started there.
    let options = ParticipantOptions::new(
        CLUSTER.parse()?,
        "bank".parse()?,
        UNUSED_ADDRESS,
        [UNUSED_ADDRESS],
        "data",
    );
    let (bank, reservations) =
        MariaDbBank::with_reservations(url, &options, AdapterSettings::default()).await?;
    bank.open_accounts(PROMISES, 1).await?;
    let mut sql = Conn::from_url(url).await?;
    let mut forced_writes = async || {
        let query = "show global status like 'Innodb_data_fsyncs'";
        let row: Option<(String, i64)> = sql.query_first(query).await?;
        Ok::<_, BoxError>(row.ok_or("the server does not count its forced writes")?.1)
    };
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
