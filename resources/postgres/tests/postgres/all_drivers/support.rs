//! One server for most tests, with a schema for each test.

use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio_postgres::{Client, NoTls};
use unanimo_core::{Reason, Timestamp, TransactionId};
use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{Bytes, ParticipantOptions, Preparation, ResourceError, ResourceManager};
use unanimo_postgres::{BoxError, PostgresOptions, Reservation, Vote};

use crate::driver::{Connection, Postgres, execute};

/// Long enough for a disk that stalls.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The common server's `max_prepared_transactions`.
pub(crate) const SLOTS: usize = 400;
/// The common server's `max_connections`.
pub(crate) const CONNECTIONS: usize = 300;

/// The server of most tests. It ends with this process.
pub(crate) static SERVER: LazyLock<Mutex<PostgresServer>> = LazyLock::new(|| {
    let [slots, connections] = [SLOTS, CONNECTIONS].map(|limit| limit.to_string());
    let settings = [
        ("max_prepared_transactions", slots.as_str()),
        ("max_connections", connections.as_str()),
        // Autovacuum locks a table to truncate it, possibly for longer than a test's `lock_timeout`.
        ("autovacuum", "off"),
    ];
    Mutex::new(PostgresServer::start(&fresh_folder(), &settings).unwrap())
});

/// The connection string for the common server.
pub(crate) async fn server_url() -> String {
    let url = || SERVER.lock().unwrap().url("postgres");
    tokio::task::spawn_blocking(url).await.unwrap()
}

/// The n-th transaction.
pub(crate) fn transaction(n: u64) -> TransactionId {
    TransactionId::new(
        Timestamp::from_unix_ms(1_700_000_000_000 + n),
        u128::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15),
    )
}

/// Opens a connection for the test's own queries.
pub(crate) async fn connect(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// A participant's database: a schema at the common server.
pub(crate) struct World {
    /// The name of the test, also used for its schema and its participant.
    pub(crate) name: String,
    pub(crate) url: String,
    /// The test's own connection.
    pub(crate) client: Client,
}

/// An operation in these tests.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Script {
    statements: Vec<String>,
    ignores_errors: bool,
}

impl Script {
    pub(crate) fn new(statements: &[&str]) -> Self {
        Self {
            statements: statements.iter().map(|text| (*text).to_owned()).collect(),
            ignores_errors: false,
        }
    }

    pub(crate) fn ignoring_errors(mut self) -> Self {
        self.ignores_errors = true;
        self
    }

    pub(crate) fn bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap().into()
    }
}

/// A script entry that makes the service hang instead of running a statement.
pub(crate) const HANG: &str = "hang";

pub(crate) async fn run(sql: &mut Connection, script: Script) -> Result<Vote, BoxError> {
    for statement in &script.statements {
        if statement == HANG {
            std::future::pending::<()>().await;
        }
        let done = execute(sql, statement).await;
        if !script.ignores_errors {
            done?;
        }
    }
    Ok(Vote::Yes)
}

/// A reservation in these tests: the statements of each method.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Plan {
    pub(crate) reserve: Script,
    pub(crate) confirm: Script,
    pub(crate) cancel: Script,
    pub(crate) only_reads: bool,
}

impl Plan {
    pub(crate) fn new([reserve, confirm, cancel]: [&[&str]; 3]) -> Self {
        Self {
            reserve: Script::new(reserve),
            confirm: Script::new(confirm),
            cancel: Script::new(cancel),
            only_reads: false,
        }
    }

    pub(crate) fn bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap().into()
    }
}

/// A reservation service whose `reserve`, `confirm` and `cancel` run the statements of a `Plan`.
pub(crate) struct Plans;

impl Reservation<Connection> for Plans {
    type Operation = Plan;

    async fn reserve(&self, sql: &mut Connection, plan: &Plan) -> Result<Vote, BoxError> {
        let vote = run(sql, plan.reserve.clone()).await?;
        Ok(if plan.only_reads { Vote::ReadOnly } else { vote })
    }

    async fn confirm(&self, sql: &mut Connection, plan: &Plan) -> Result<(), BoxError> {
        run(sql, plan.confirm.clone()).await.map(drop)
    }

    async fn cancel(&self, sql: &mut Connection, plan: &Plan) -> Result<(), BoxError> {
        run(sql, plan.cancel.clone()).await.map(drop)
    }
}

impl World {
    /// A schema with a table of seats.
    pub(crate) async fn new(name: &str) -> Self {
        Self::at(&server_url().await, name).await
    }

    pub(crate) async fn at(server: &str, name: &str) -> Self {
        connect(server)
            .await
            .batch_execute(&format!("create schema {name}"))
            .await
            .unwrap();
        let url = format!("{server}?options=-csearch_path%3D{name}&connect_timeout=60");
        let client = connect(&url).await;
        let seats = "create table seats (seat int primary key, traveller text)";
        client.batch_execute(seats).await.unwrap();
        Self {
            name: name.to_owned(),
            url,
            client,
        }
    }

    pub(crate) fn participant(&self) -> ParticipantOptions {
        let (cluster, name) = ("test".parse().unwrap(), self.name.parse().unwrap());
        let mut options = ParticipantOptions::new(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"], "/nowhere");
        options.in_flight = 20;
        options
    }

    pub(crate) fn options(&self) -> PostgresOptions {
        let mut options = PostgresOptions::new(&self.url, &self.participant());
        (options.operation_timeout, options.lock_timeout) = (TIMEOUT, TIMEOUT);
        // Long enough to disable the periodic sweep. Tests of sweeps shorten it.
        options.sweep_pause = Duration::from_secs(3600);
        options
    }

    /// Options whose sessions default to the serializable level.
    pub(crate) fn serializable_options(&self) -> PostgresOptions {
        let mut options = self.options();
        let level = "-cdefault_transaction_isolation%3Dserializable%20-c";
        options.url = options.url.replace("-c", level);
        options
    }

    /// The resource manager of a newly started service that runs scripts.
    pub(crate) async fn start(&self) -> Postgres {
        self.start_with(self.options()).await
    }

    pub(crate) async fn start_with(&self, options: PostgresOptions) -> Postgres {
        let postgres = Postgres::connect_with(options).await.unwrap().operation(run);
        postgres.prepared().await.unwrap();
        postgres
    }

    pub(crate) async fn taken(&self) -> Vec<i32> {
        let query = "select seat from seats order by seat";
        let rows = self.client.query(query, &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    /// Number of transactions that the server keeps prepared for this participant.
    pub(crate) async fn count_prepared(&self) -> i64 {
        let query = "select count(*) from pg_prepared_xacts where gid like $1";
        let prefix = format!("unanimo/test/{}/%", self.name);
        self.client.query_one(query, &[&prefix]).await.unwrap().get(0)
    }

    /// Waits until a query returns true.
    pub(crate) async fn wait_until(&self, query: &str) {
        // Not the harness's waiting: tests rely on this limit being shorter than their transactions'
        // deadlines, whose aborts would also make the query succeed.
        let polling = async {
            while !self.client.query_one(query, &[]).await.unwrap().get::<_, bool>(0) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, polling).await.expect(query);
    }
}

/// The journal of a process, with a confirmed generation.
pub(crate) async fn journal_of(service: &impl ResourceManager) -> Arc<dyn SharedJournal> {
    let journal = service.shared_journal().unwrap();
    let generation = journal.heartbeat("127.0.0.1:1").await.unwrap().witness.generation;
    journal.confirm(generation, None).await.unwrap();
    journal
}

pub(crate) fn take_seat(seat: i32) -> Bytes {
    Script::new(&[&format!("insert into seats values ({seat}, 'someone')")]).bytes()
}

/// The vote of the resource manager.
pub(crate) async fn vote(postgres: &impl ResourceManager, number: u64, operation: Bytes) -> Preparation {
    match postgres.prepare(transaction(number), operation).await.unwrap() {
        Preparation::Yes { redo } | Preparation::YesWith { redo, .. } => {
            postgres.vote(transaction(number), redo).await.unwrap()
        }
        refused => refused,
    }
}

/// Expects a Yes vote, and returns its redo.
pub(crate) async fn yes(postgres: &impl ResourceManager, number: u64, operation: Bytes) -> Bytes {
    match vote(postgres, number, operation).await {
        Preparation::Yes { redo } => redo,
        other => panic!("{other:?}"),
    }
}

/// Expects a No vote, and returns its reason.
pub(crate) async fn no(postgres: &impl ResourceManager, number: u64, operation: Bytes) -> Reason {
    match vote(postgres, number, operation).await {
        Preparation::NoWith(reason) => reason,
        other => panic!("{other:?}"),
    }
}

/// Retries until the commit succeeds, as the participant does.
pub(crate) async fn commit(postgres: &impl ResourceManager, number: u64, redo: Bytes) {
    loop {
        match postgres.commit(transaction(number), redo.clone()).await {
            Ok(_) => return,
            Err(ResourceError::Unavailable { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    }
}
