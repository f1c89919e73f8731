//! Starts and kills all processes of the example.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use async_nats::jetstream;
use clap::ValueEnum;
use http::StatusCode;
use http::header::RETRY_AFTER;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::block_in_place;
use unanimo::messages::{BoxError, Database as _, PostgresConnector};
use unanimo_harness::{
    Cluster, ClusterOptions, Flavor, MariaDbServer, NatsServer, PATIENCE, PostgresServer, ProcessError,
};

use crate::http_client::HttpClient;
use crate::payment_service::{DUE, RECEIVED};

/// Server settings that suffice for three participants, the idempotency layer, and a connection for each
/// message.
const POSTGRES: [(&str, &str); 3] = [
    ("max_connections", "300"),
    ("max_prepared_transactions", "200"),
    ("shared_buffers", "32MB"),
];

/// The processes that can be killed, in the order in which the example kills them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Process {
    /// The first coordinator node.
    #[value(name = "coordinator-1")]
    Coordinator1,
    /// The second coordinator node.
    #[value(name = "coordinator-2")]
    Coordinator2,
    /// The third coordinator node.
    #[value(name = "coordinator-3")]
    Coordinator3,
    /// A process of the order service, which also serves the web shop.
    #[value(name = "order-service-1")]
    OrderService1,
    /// The second process of the order service.
    #[value(name = "order-service-2")]
    OrderService2,
    /// The payment service.
    PaymentService,
    /// The stock service.
    StockService,
    /// The payment provider.
    PaymentProvider,
    /// The mail service.
    MailService,
    /// The database server of all services except the stock service.
    #[value(name = "postgresql")]
    PostgreSql,
    /// The database server of the stock service.
    #[value(name = "mariadb")]
    MariaDb,
    /// The message broker.
    Nats,
}

impl Process {
    /// The coordinator nodes. A cluster of three tolerates the loss of one.
    pub const COORDINATORS: [Self; 3] = [Self::Coordinator1, Self::Coordinator2, Self::Coordinator3];

    /// The processes that serve the web shop.
    pub const SHOPS: [Self; 2] = [Self::OrderService1, Self::OrderService2];
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to_possible_value() {
            Some(value) => f.write_str(value.get_name()),
            None => fmt::Debug::fmt(self, f),
        }
    }
}

/// All processes and servers. Dropping it kills them and waits for their exit.
pub struct Deployment {
    cluster: Cluster<Process>,
    /// The gRPC addresses of the coordinators and the participants.
    grpc: BTreeMap<Process, String>,
    /// The addresses of the processes that serve HTTP.
    http: BTreeMap<Process, String>,
    /// Whether the shop uses the idempotency layer.
    with_keys: bool,
    postgres: PostgresServer,
    mariadb: MariaDbServer,
    nats: NatsServer,
}

impl Deployment {
    /// Starts everything, with all data and logs in this folder. `executable` is this example's program.
    pub async fn start(executable: &Path, folder: &Path) -> Result<Self, BoxError> {
        let mut deployment = block_in_place(|| Self::start_servers(executable, folder))?;
        deployment.create_databases().await?;
        deployment.create_streams().await?;
        deployment.cluster.start_nodes()?;
        for process in Process::value_variants() {
            deployment.start_service(*process)?;
        }
        Ok(deployment)
    }

    fn start_servers(executable: &Path, folder: &Path) -> Result<Self, BoxError> {
        let options = ClusterOptions::new("shop", executable);
        let mut cluster = Cluster::new(folder, options, |node| Process::COORDINATORS[node as usize - 1])?;
        let mut grpc = BTreeMap::from_iter(Process::COORDINATORS.into_iter().zip(cluster.coordinators()));
        for process in Process::SHOPS
            .into_iter()
            .chain([Process::PaymentService, Process::StockService])
        {
            grpc.insert(process, cluster.reserve_address()?);
        }
        let mut http = BTreeMap::new();
        for process in Process::SHOPS
            .into_iter()
            .chain([Process::PaymentProvider, Process::MailService])
        {
            http.insert(process, cluster.reserve_address()?);
        }
        let mut deployment = Self {
            cluster,
            grpc,
            http,
            with_keys: true,
            postgres: PostgresServer::start(&folder.join("postgresql"), &POSTGRES)?,
            mariadb: MariaDbServer::start_as(Flavor::MariaDb, &folder.join("mariadb"), &[])?,
            nats: NatsServer::start(&folder.join("nats"), &[])?,
        };
        // The caller owns the folder, and may need the servers' logs.
        deployment.postgres.keep_folder();
        deployment.mariadb.keep_folder();
        deployment.nats.keep_folder();
        Ok(deployment)
    }

    async fn create_databases(&self) -> Result<(), BoxError> {
        let server = PostgresConnector::new(&self.postgres.url("postgres"), None).await?;
        let sql = server.connect().await?;
        for database in ["orders", "payments", "charges", "mails"] {
            let create = format!("create database {database}");
            sql.batch_execute(&create).await?;
        }
        Ok(())
    }

    /// Creates the broker's streams, as its operator would in production.
    async fn create_streams(&self) -> Result<(), BoxError> {
        let jetstream = jetstream::new(async_nats::connect(self.nats.url()).await?);
        for topic in [DUE, RECEIVED] {
            let config = jetstream::stream::Config {
                name: topic.to_owned(),
                subjects: vec![topic.to_owned()],
                ..Default::default()
            };
            jetstream.create_stream(config).await?;
        }
        Ok(())
    }

    /// The URLs of the shop, one for each process.
    pub fn shops(&self) -> [String; 2] {
        Process::SHOPS.map(|process| format!("http://{}", self.http[&process]))
    }

    /// The database of a service on PostgreSQL.
    pub fn postgres(&self, database: &str) -> String {
        self.postgres.url(database)
    }

    /// The database of the stock service.
    pub fn mariadb(&self) -> String {
        self.mariadb.url("main")
    }

    /// Kills a process with SIGKILL, and restarts it. First waits until all other processes have started,
    /// because a service exits if its database is down during its startup.
    pub async fn restart(&mut self, process: Process) -> Result<(), BoxError> {
        self.wait_until_started().await?;
        // Blocks only this thread, so that the customers continue.
        block_in_place(|| -> Result<(), BoxError> {
            match process {
                Process::PostgreSql => self.postgres.restart()?,
                Process::MariaDb => self.mariadb.restart()?,
                Process::Nats => self.nats.restart()?,
                _ => self.cluster.restart(process)?,
            }
            Ok(())
        })
    }

    /// Kills one of the example's own services, and leaves it down.
    pub async fn kill(&mut self, service: Process) -> Result<(), BoxError> {
        self.wait_until_started().await?;
        Ok(block_in_place(|| self.cluster.kill(service))?)
    }

    /// Restarts the shop without the idempotency layer.
    pub async fn remove_keys(&mut self) -> Result<(), BoxError> {
        self.with_keys = false;
        for process in Process::SHOPS {
            self.wait_until_started().await?;
            block_in_place(|| self.cluster.kill(process))?;
            self.start_service(process)?;
        }
        Ok(())
    }

    /// Waits until every process serves, which it does at the end of its startup. The database servers and
    /// the broker need no wait, because starting one blocks until it is ready.
    async fn wait_until_started(&mut self) -> Result<(), BoxError> {
        // A process with both addresses serves the one for HTTP last.
        let mut addresses = self.grpc.clone();
        addresses.extend(self.http.clone());
        let have_started = async || -> Result<(), String> {
            for (process, address) in &addresses {
                let served = probe(address).await;
                served.map_err(|error| format!("{process} is not serving: {error}"))?;
            }
            Ok(())
        };
        self.wait_until(have_started).await
    }

    /// Waits until the shop takes orders.
    pub async fn wait_until_open(&mut self) -> Result<(), BoxError> {
        // This order is always refused: by the cluster until all services have registered, and then by the
        // payment service.
        let order = json!({ "customer": "the owner", "item": "table", "quantity": 10 });
        let (http, shops) = (HttpClient::default(), self.shops());
        let refused = async || {
            for shop in &shops {
                let response = http.post(&format!("{shop}/orders"), "opening", &order).await;
                let response = response.map_err(|error| error.to_string())?;
                let is_refused = response.status() == StatusCode::CONFLICT
                    && !response.headers().contains_key(RETRY_AFTER);
                if !is_refused {
                    let reason = String::from_utf8_lossy(response.body());
                    return Err(format!("{shop} answers {}: {reason}", response.status()));
                }
            }
            Ok(())
        };
        self.wait_until(refused).await
    }

    /// Polls until `poll` succeeds. An error from `poll` names the unmet condition. Fails if a process exits
    /// meanwhile.
    pub async fn wait_until<T>(
        &mut self,
        poll: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, BoxError> {
        // The patience also outlasts the half minute after which a message that has failed five times is
        // retried.
        let waited = self.cluster.wait_until_ready(PATIENCE, poll).await;
        waited.map_err(|error| format!("{error}\n{}", self.cluster.log_tails()).into())
    }

    /// Starts a process if it is one of the example's own services.
    fn start_service(&mut self, process: Process) -> Result<(), ProcessError> {
        let broker = format!("--broker={}", self.nats.url());
        let (subcommand, database, mut options) = match process {
            Process::OrderService1 | Process::OrderService2 => {
                let mails = format!("--mails=http://{}/mails", self.http[&Process::MailService]);
                let mut options = vec![broker, mails];
                if !self.with_keys {
                    options.push("--without-keys".to_owned());
                }
                ("order-service", self.postgres("orders"), options)
            }
            Process::PaymentService => {
                let charges = format!(
                    "--charges=http://{}/charges",
                    self.http[&Process::PaymentProvider]
                );
                (
                    "payment-service",
                    self.postgres("payments"),
                    vec![broker, charges],
                )
            }
            Process::StockService => ("stock-service", self.mariadb(), Vec::new()),
            Process::PaymentProvider => ("payment-provider", self.postgres("charges"), Vec::new()),
            Process::MailService => ("mail-service", self.postgres("mails"), Vec::new()),
            Process::Coordinator1 | Process::Coordinator2 | Process::Coordinator3 => return Ok(()),
            Process::PostgreSql | Process::MariaDb | Process::Nats => return Ok(()),
        };
        if let Some(address) = self.grpc.get(&process) {
            options.push(format!("--listen={address}"));
            options.push(format!(
                "--coordinators={}",
                self.cluster.coordinators().join(",")
            ));
        }
        if let Some(address) = self.http.get(&process) {
            options.push(format!("--http={address}"));
        }
        let command = vec![subcommand.to_owned(), format!("--database={database}")];
        self.cluster.start_service(process, [command, options].concat())
    }
}

/// Returns when the server has closed an empty connection. A mere connect proves too little, because a
/// participant binds its address before it starts.
async fn probe(address: &str) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.shutdown().await?;
    stream.read_to_end(&mut Vec::new()).await.map(drop)
}
