//! Starts all processes of the example.

use std::collections::BTreeMap;
use std::path::Path;

use async_nats::jetstream;
use http::StatusCode;
use http::header::RETRY_AFTER;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::block_in_place;
use unanimo::messages::{BoxError, Database as _, PostgresConnector};
use unanimo_harness::faults::Target;
use unanimo_harness::{Cluster, ClusterOptions, Flavor, MariaDbServer, NatsServer, PostgresServer};

use crate::http_client::HttpClient;
use crate::payment_service::{DUE, RECEIVED};

/// Server settings that suffice for three participants, the idempotency layer, and a connection for each
/// message.
const POSTGRES: [(&str, &str); 3] = [
    ("max_connections", "300"),
    ("max_prepared_transactions", "200"),
    ("shared_buffers", "32MB"),
];

/// A process or a server, by its name in [`PROCESSES`].
pub type Process = &'static str;

/// The processes that can be killed, in the order in which the example kills them.
pub const PROCESSES: [Process; 12] = [
    "coordinator-1",
    "coordinator-2",
    "coordinator-3",
    SHOPS[0],
    SHOPS[1],
    "payment-service",
    "stock-service",
    "payment-provider",
    "mail-service",
    "postgresql",
    "mariadb",
    "nats",
];

/// The two processes of the order service, which also serves the web shop.
const SHOPS: [Process; 2] = ["order-service-1", "order-service-2"];

/// All processes and servers. Dropping it kills them and waits for their exit.
pub struct Deployment {
    pub(super) cluster: Cluster<Process>,
    /// The address that each process serves at the end of its startup.
    addresses: BTreeMap<Process, String>,
    /// The arguments of the example's own services.
    commands: BTreeMap<Process, Vec<String>>,
    /// The URL of the PostgreSQL server, up to the name of a database.
    pub(super) postgres: String,
    /// The URL of the stock service's database.
    pub(super) mariadb: String,
}

impl Deployment {
    /// Starts everything, with all data and logs in this folder. `executable` is this example's program.
    pub async fn start(executable: &Path, folder: &Path) -> Result<Self, BoxError> {
        let postgres = block_in_place(|| PostgresServer::start(&folder.join("postgresql"), &POSTGRES))?;
        let mariadb =
            block_in_place(|| MariaDbServer::start_as(Flavor::MariaDb, &folder.join("mariadb"), &[]))?;
        let nats = block_in_place(|| NatsServer::start(&folder.join("nats"), &[]))?;
        let broker = nats.url();
        let options = ClusterOptions::new("shop", executable);
        let cluster = Cluster::launch(folder, options, |node| PROCESSES[node as usize - 1])?;
        let mut deployment = Self {
            addresses: PROCESSES.into_iter().zip(cluster.coordinators()).collect(),
            cluster,
            commands: BTreeMap::new(),
            postgres: postgres.url(""),
            mariadb: mariadb.url("main"),
        };
        deployment.cluster.add_server("postgresql", postgres);
        deployment.cluster.add_server("mariadb", mariadb);
        deployment.cluster.add_server("nats", nats);
        create_databases(&deployment.postgres).await?;
        create_streams(&broker).await?;
        deployment.start_services(&broker)?;
        Ok(deployment)
    }

    fn start_services(&mut self, broker: &str) -> Result<(), BoxError> {
        let postgres = self.postgres.clone();
        let database = |name| format!("--database={postgres}{name}");
        let broker = &format!("--broker={broker}");
        let coordinators = &format!("--coordinators={}", self.cluster.coordinators().join(","));

        let command = ["payment-provider", &database("charges")];
        let provider = self.start_service("payment-provider", "--http", &command)?;
        let charges = &format!("--charges=http://{provider}/charges");
        let command = [
            "payment-service",
            &database("payments"),
            coordinators,
            broker,
            charges,
        ];
        self.start_service("payment-service", "--listen", &command)?;

        let command = [
            "stock-service",
            &format!("--database={}", self.mariadb),
            coordinators,
        ];
        self.start_service("stock-service", "--listen", &command)?;

        let mail = self.start_service("mail-service", "--http", &["mail-service", &database("mails")])?;
        let mails = &format!("--mails=http://{mail}/mails");
        for shop in SHOPS {
            let listen = &format!("--listen={}", self.cluster.reserve_address()?);
            let command = [
                "order-service",
                &database("orders"),
                coordinators,
                listen,
                broker,
                mails,
            ];
            self.start_service(shop, "--http", &command)?;
        }
        Ok(())
    }

    /// Starts a service, and returns the new address that it gets as the option `address_option`.
    fn start_service(
        &mut self,
        process: Process,
        address_option: &str,
        command: &[&str],
    ) -> Result<String, BoxError> {
        let address = self.cluster.reserve_address()?;
        let command = [command, &[address_option, &address]].concat();
        let command = Vec::from_iter(command.into_iter().map(str::to_owned));
        self.cluster.start_service(process, command.clone())?;
        self.commands.insert(process, command);
        self.addresses.insert(process, address.clone());
        Ok(address)
    }

    /// The URLs of the shop, one for each process.
    pub fn shops(&self) -> [String; 2] {
        SHOPS.map(|shop| format!("http://{}", self.addresses[shop]))
    }

    /// Kills one of the example's own services once all have started, and leaves it down.
    pub async fn kill(&mut self, service: Process) -> Result<(), BoxError> {
        self.cluster
            .wait_until(async || probe_all(&self.addresses).await)
            .await?;
        Ok(self.cluster.kill_together(&[service])?)
    }

    /// Restarts the shop without the idempotency layer.
    pub async fn remove_keys(&mut self) -> Result<(), BoxError> {
        for shop in SHOPS {
            self.kill(shop).await?;
            let mut command = self.commands[shop].clone();
            command.push("--without-keys".to_owned());
            self.cluster.start_service(shop, command)?;
        }
        Ok(())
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
        self.cluster.wait_until(refused).await
    }
}

impl Target for Deployment {
    type Role = Process;

    fn cluster(&mut self) -> &mut Cluster<Process> {
        &mut self.cluster
    }

    /// A kill has to wait for this, because a service exits if its database is down during its startup.
    async fn is_ready(&mut self) -> Result<(), String> {
        probe_all(&self.addresses).await
    }
}

async fn create_databases(server: &str) -> Result<(), BoxError> {
    let server = PostgresConnector::new(&format!("{server}postgres"), None).await?;
    let sql = server.connect().await?;
    for database in ["orders", "payments", "charges", "mails"] {
        sql.batch_execute(&format!("create database {database}")).await?;
    }
    Ok(())
}

/// Creates the broker's streams, as its operator would in production.
async fn create_streams(broker: &str) -> Result<(), BoxError> {
    let jetstream = jetstream::new(async_nats::connect(broker).await?);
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

/// Succeeds if every process serves.
async fn probe_all(addresses: &BTreeMap<Process, String>) -> Result<(), String> {
    for (process, address) in addresses {
        let served = probe(address).await;
        served.map_err(|error| format!("{process} is not serving: {error}"))?;
    }
    Ok(())
}

/// Returns when the server has closed an empty connection. A mere connect proves too little, because a
/// participant binds its address before it starts.
async fn probe(address: &str) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.shutdown().await?;
    stream.read_to_end(&mut Vec::new()).await.map(drop)
}
