//! The processes of the shop: three coordinators, both services, and a private database server for each
//! service.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use unanimo_harness::{Flavor, MariaDbServer, PortBlock, PostgresServer, ProcessError, Processes, Program};
use unanimo_postgres_sqlx::BoxError;

use crate::demo::books::Books;

/// Coordinator nodes. Three of them tolerate the loss of one.
const NODES: u16 = 3;
/// How long to wait for the processes to start, or for the last transactions to end. It is long because a
/// disk may stall.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A process of the shop, which can be killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Process {
    /// A coordinator node, by its id.
    Coordinator(u16),
    /// The service on PostgreSQL.
    OrderService,
    /// The service on MariaDB.
    StockService,
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node) => write!(f, "coordinator-{node}"),
            Self::OrderService => f.write_str("order-service"),
            Self::StockService => f.write_str("stock-service"),
        }
    }
}

/// All processes of the shop. Dropping it kills them and waits for their exit.
pub struct Shop {
    processes: Processes<Process>,
    executable: PathBuf,
    ports: PortBlock,
    orders: PostgresServer,
    stock: MariaDbServer,
}

impl Shop {
    /// Starts everything, with all data and logs in this folder. `executable` is this example's program.
    /// Blocks for a few seconds.
    pub fn start(executable: &Path, folder: &Path) -> Result<Self, BoxError> {
        let orders =
            PostgresServer::start(&folder.join("postgres"), &[("max_prepared_transactions", "100")])?;
        let stock = MariaDbServer::start_as(Flavor::MariaDb, &folder.join("mariadb"), &[])?;
        let mut shop = Self {
            processes: Processes::new(folder),
            executable: executable.to_owned(),
            ports: PortBlock::claim()?,
            orders,
            stock,
        };
        // Keeps the folder, because the caller owns it and may need the logs.
        shop.orders.keep_folder();
        shop.stock.keep_folder();
        let services = [Process::OrderService, Process::StockService];
        for process in (1..=NODES).map(Process::Coordinator).chain(services) {
            let program = Program {
                executable: shop.executable.clone(),
                arguments: shop.arguments(process)?,
            };
            shop.processes.set_program(process, program);
            shop.processes.start(process)?;
        }
        Ok(shop)
    }

    /// The addresses of the coordinator nodes.
    pub fn coordinators(&self) -> Vec<String> {
        (0..NODES).map(|index| self.ports.address(index)).collect()
    }

    /// The connection string of the order service's database.
    pub fn orders_url(&self) -> String {
        self.orders.url("postgres")
    }

    /// Sends SIGKILL to a process, which stays down until its [`restart`](Self::restart).
    pub fn kill(&mut self, process: Process) -> Result<(), ProcessError> {
        self.processes.kill(process)
    }

    /// Sends SIGKILL to a process if it runs, and restarts it.
    pub fn restart(&mut self, process: Process) -> Result<(), ProcessError> {
        self.kill(process)?;
        self.processes.start(process)
    }

    /// Waits until no transaction is prepared, and then reads both databases. The wait is needed because
    /// customers may receive their answers before the services commit.
    pub async fn books(&mut self) -> Result<Books, BoxError> {
        let (postgres, mariadb) = (self.orders.url("postgres"), self.stock.url("main"));
        let read = async || {
            let books = Books::read(&postgres, &mariadb).await;
            let books = books.map_err(|error| error.to_string())?;
            match books.prepared {
                0 => Ok(books),
                left => Err(format!("left prepared: {left} transactions in the databases")),
            }
        };
        self.wait_until(read).await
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

    fn arguments(&self, process: Process) -> Result<Vec<String>, ProcessError> {
        let coordinators = self.coordinators();
        let (index, database) = match process {
            Process::Coordinator(node) => {
                return self
                    .processes
                    .coordinator_arguments(process, "shop", node, &coordinators);
            }
            Process::OrderService => (NODES, self.orders.url("postgres")),
            Process::StockService => (NODES + 1, self.stock.url("main")),
        };
        let mut arguments = vec![
            process.to_string(),
            format!("--database={database}"),
            format!("--listen={}", self.ports.address(index)),
            format!("--coordinators={}", coordinators.join(",")),
        ];
        if process == Process::StockService {
            arguments.push(format!("--data={}", self.processes.data(process).display()));
        }
        Ok(arguments)
    }
}
