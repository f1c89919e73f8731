//! Three coordinators, a PostgreSQL server, and the processes of a system under test.

use tempfile::TempDir;
use unanimo::messages::{Database as _, PostgresConnection, PostgresConnector};
use unanimo_harness::{Cluster, ClusterOptions, PATIENCE, PostgresServer, Process, fresh_folder};

use crate::load::accounts;

pub(crate) struct Deployment {
    pub(crate) cluster: Cluster<Process>,
    pub(crate) seed: u64,
    /// The subcommand of the system's processes.
    system: &'static str,
    postgres: PostgresServer,
    _folder: TempDir,
}

impl Deployment {
    pub(crate) fn new(system: &'static str) -> Self {
        let seed = number_in("UNANIMO_SEED").unwrap_or_else(rand::random);
        println!("{system}: UNANIMO_SEED={seed}");
        let folder = tempfile::tempdir().unwrap();
        let options = ClusterOptions::new("test", env!("CARGO_BIN_EXE_retried-requests"));
        let settings = [("max_connections", "300"), ("max_prepared_transactions", "200")];
        Self {
            cluster: Cluster::launch(folder.path(), options, Process::Coordinator).unwrap(),
            seed,
            system,
            postgres: PostgresServer::start(&fresh_folder(), &settings).unwrap(),
            _folder: folder,
        }
    }

    pub(crate) fn address(&mut self) -> String {
        self.cluster.reserve_address().unwrap()
    }

    pub(crate) fn start(&mut self, role: &'static str, arguments: &[&str]) {
        let coordinators = self.cluster.coordinators().join(",");
        let arguments = [&[self.system, &coordinators, role], arguments].concat();
        let arguments = arguments.into_iter().map(str::to_owned).collect();
        self.cluster
            .start_service(Process::Service(role), arguments)
            .unwrap();
    }

    /// Creates a database, and returns its URL.
    pub(crate) async fn database(&self, name: &str, schema: &str) -> String {
        let (server, url) = (
            connect(&self.postgres.url("postgres")).await,
            self.postgres.url(name),
        );
        server
            .batch_execute(&format!("create database {name}"))
            .await
            .unwrap();
        connect(&url).await.batch_execute(schema).await.unwrap();
        url
    }

    /// Creates the database with the accounts that the load pays from.
    pub(crate) async fn wallet(&self) -> String {
        let schema = include_str!("../../../../examples/payments/schema/wallet.sql");
        let rows = accounts().map(|(name, cents)| format!("('{name}', {cents})"));
        let rows = Vec::from_iter(rows).join(", ");
        let schema = format!("{schema} delete from accounts; insert into accounts values {rows}");
        self.database("wallet", &schema).await
    }

    /// Waits until the condition holds. Panics if a process exits by itself meanwhile.
    pub(crate) async fn wait_until(&mut self, what: &str, mut holds: impl AsyncFnMut() -> bool) {
        let poll = async || holds().await.then_some(()).ok_or_else(|| what.to_owned());
        self.cluster.wait_until_ready(PATIENCE, poll).await.unwrap();
    }

    /// Waits until PostgreSQL holds no work of any transaction, prepared or merely joined.
    pub(crate) async fn wait_until_settled(&mut self) {
        let sql = connect(&self.postgres.url("postgres")).await;
        let locks = "select from pg_locks where locktype = 'transactionid' and (pid is null or pid in \
                     (select pid from pg_stat_activity where state like 'idle in transaction%'))";
        let is_settled = async || sql.query(locks, &[]).await.unwrap().is_empty();
        self.wait_until("PostgreSQL holds no branch", is_settled).await;
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.cluster.log_tails());
        }
    }
}

pub(crate) async fn connect(url: &str) -> PostgresConnection {
    let connector = PostgresConnector::new(url, None).await.unwrap();
    connector.connect().await.unwrap()
}

pub(crate) fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{variable}={text} is no number")),
    )
}
