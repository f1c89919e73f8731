//! Starts and kills all processes of the example.

use std::path::{Path, PathBuf};
use std::time::Duration;

use async_nats::jetstream;
use clap::ValueEnum as _;
use http::StatusCode;
use http::header::RETRY_AFTER;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::task::block_in_place;
use unanimo_harness::{
    Flavor, MariaDbServer, NatsServer, PortBlock, PostgresServer, ProcessError, Processes, Program,
};
use unanimo_messages::{BoxError, Database as _, PostgresConnector};

use crate::demo::process::Process;
use crate::http_client::HttpClient;
use crate::payment_service::{DUE, RECEIVED};

/// How long to wait for the processes to start, or for the last mails to be sent. It is long because a disk
/// may stall, and a message that has failed five times is retried after half a minute.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Server settings that suffice for three participants, the idempotency layer, and a connection for each
/// message.
const POSTGRES: [(&str, &str); 3] = [
    ("max_connections", "300"),
    ("max_prepared_transactions", "200"),
    ("shared_buffers", "32MB"),
];

/// All processes and servers. Dropping it kills them and waits for their exit.
pub struct Deployment {
    processes: Processes<Process>,
    executable: PathBuf,
    ports: PortBlock,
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
        for process in Process::value_variants() {
            if let Some(program) = deployment.program(*process)? {
                deployment.processes.set_program(*process, program);
                deployment.processes.start(*process)?;
            }
        }
        Ok(deployment)
    }

    fn start_servers(executable: &Path, folder: &Path) -> Result<Self, BoxError> {
        let mut deployment = Self {
            processes: Processes::new(folder),
            executable: executable.to_owned(),
            ports: PortBlock::claim()?,
            with_keys: true,
            postgres: PostgresServer::start(&folder.join("postgresql"), &POSTGRES)?,
            mariadb: MariaDbServer::start_as(Flavor::MariaDb, &folder.join("mariadb"), &[])?,
            nats: NatsServer::start(&folder.join("nats"), &[])?,
        };
        // Keeps the folder, because the caller owns it and may need the logs.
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
        Process::SHOPS.map(|process| format!("http://{}", self.http(process)))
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
        let addresses: Vec<_> = Process::value_variants()
            .iter()
            .filter_map(|other| Some((*other, self.last_address(*other)?)))
            .collect();
        let have_started = async || -> Result<(), String> {
            for (process, address) in &addresses {
                let connected = TcpStream::connect(address).await;
                connected.map_err(|error| format!("{process} is not listening: {error}"))?;
            }
            Ok(())
        };
        self.wait_until(have_started).await?;
        // Blocks only this thread, so that the customers continue.
        block_in_place(|| -> Result<(), BoxError> {
            match process {
                Process::PostgreSql => self.postgres.restart()?,
                Process::MariaDb => self.mariadb.restart()?,
                Process::Nats => self.nats.restart()?,
                _ => {
                    self.processes.kill(process)?;
                    self.processes.start(process)?;
                }
            }
            Ok(())
        })
    }

    /// Restarts the shop without the idempotency layer.
    pub async fn remove_keys(&mut self) -> Result<(), BoxError> {
        self.with_keys = false;
        for process in Process::SHOPS {
            if let Some(program) = self.program(process)? {
                self.processes.set_program(process, program);
            }
            self.restart(process).await?;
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
        self.wait_until(refused).await
    }

    /// Polls until `poll` succeeds. An error from `poll` names the unmet condition. Fails if a process exits
    /// meanwhile.
    pub async fn wait_until<T>(
        &mut self,
        poll: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, BoxError> {
        let waited = self.processes.wait_until_ready(TIMEOUT, poll).await;
        waited.map_err(|error| format!("{error}\n{}", self.processes.log_tails()).into())
    }

    /// The gRPC address of a coordinator or participant.
    fn address(&self, process: Process) -> String {
        self.ports.address(process as u16)
    }

    /// The address for HTTP.
    fn http(&self, process: Process) -> String {
        let grpc_ports = Process::value_variants().len() as u16;
        self.ports.address(grpc_ports + process as u16)
    }

    /// The address that a process binds last during startup, so a connection to it shows that the process has
    /// started. `None` for a database server or the broker, because starting one blocks until it is ready.
    fn last_address(&self, process: Process) -> Option<String> {
        match process {
            Process::OrderService1
            | Process::OrderService2
            | Process::PaymentProvider
            | Process::MailService => Some(self.http(process)),
            Process::PostgreSql | Process::MariaDb | Process::Nats => None,
            _ => Some(self.address(process)),
        }
    }

    /// The command line of a process. None for a database server or the broker.
    fn program(&self, process: Process) -> Result<Option<Program>, ProcessError> {
        let coordinators = Process::COORDINATORS.map(|node| self.address(node));
        let database = |url: String| format!("--database={url}");
        let participant = |url: String| {
            vec![
                database(url),
                format!("--listen={}", self.address(process)),
                format!("--coordinators={}", coordinators.join(",")),
            ]
        };
        let broker = format!("--broker={}", self.nats.url());
        let http = format!("--http={}", self.http(process));
        let (role, mut options) = match process {
            Process::Coordinator1 | Process::Coordinator2 | Process::Coordinator3 => {
                let node = process as u16 + 1;
                let arguments = self
                    .processes
                    .coordinator_arguments(process, "shop", node, &coordinators)?;
                return Ok(Some(Program {
                    executable: self.executable.clone(),
                    arguments,
                }));
            }
            Process::OrderService1 | Process::OrderService2 => {
                let mails = format!("--mails=http://{}/mails", self.http(Process::MailService));
                let options = [participant(self.postgres("orders")), vec![broker, mails, http]];
                ("order-service", options.concat())
            }
            Process::PaymentService => {
                let provider = self.http(Process::PaymentProvider);
                let charges = format!("--charges=http://{provider}/charges");
                let options = [participant(self.postgres("payments")), vec![broker, charges]];
                ("payment-service", options.concat())
            }
            Process::StockService => ("stock-service", participant(self.mariadb())),
            Process::PaymentProvider => ("payment-provider", vec![database(self.postgres("charges")), http]),
            Process::MailService => ("mail-service", vec![database(self.postgres("mails")), http]),
            Process::PostgreSql | Process::MariaDb | Process::Nats => return Ok(None),
        };
        options.insert(0, role.to_owned());
        if Process::SHOPS.contains(&process) && !self.with_keys {
            options.push("--without-keys".to_owned());
        }
        Ok(Some(Program {
            executable: self.executable.clone(),
            arguments: options,
        }))
    }
}
