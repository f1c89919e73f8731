//! The processes of the shop: three coordinators, both services, and a private database server for each
//! service.

use std::fmt;
use std::path::Path;

use unanimo::BoxError;
use unanimo_harness::{
    Cluster, ClusterOptions, Flavor, MariaDbServer, PATIENCE, PostgresServer, ProcessError,
};

use crate::demo::books::Books;

/// A process of the shop, which can be killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Process {
    /// A coordinator node, by its id.
    Coordinator(u64),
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
    cluster: Cluster<Process>,
    orders: PostgresServer,
    stock: MariaDbServer,
}

impl Shop {
    /// Starts everything, with all data and logs in this folder. `executable` is this example's program.
    /// Blocks for a few seconds.
    pub fn start(executable: &Path, folder: &Path) -> Result<Self, BoxError> {
        let settings = [("max_prepared_transactions", "100")];
        let mut orders = PostgresServer::start(&folder.join("postgres"), &settings)?;
        let mut stock = MariaDbServer::start_as(Flavor::MariaDb, &folder.join("mariadb"), &[])?;
        // The caller owns the folder, and may need the servers' logs.
        orders.keep_folder();
        stock.keep_folder();
        let options = ClusterOptions::new("shop", executable);
        let mut cluster = Cluster::launch(folder, options, Process::Coordinator)?;
        for (service, database) in [
            (Process::OrderService, orders.url("postgres")),
            (Process::StockService, stock.url("main")),
        ] {
            let mut arguments = vec![
                service.to_string(),
                format!("--database={database}"),
                format!("--listen={}", cluster.reserve_address()?),
                format!("--coordinators={}", cluster.coordinators().join(",")),
            ];
            if service == Process::StockService {
                arguments.push(format!("--data={}", cluster.data(service).display()));
            }
            cluster.start_service(service, arguments)?;
        }
        Ok(Self {
            cluster,
            orders,
            stock,
        })
    }

    /// The addresses of the coordinator nodes.
    pub fn coordinators(&self) -> Vec<String> {
        self.cluster.coordinators()
    }

    /// The connection string of the order service's database.
    pub fn orders_url(&self) -> String {
        self.orders.url("postgres")
    }

    /// Sends SIGKILL to a process, which stays down until its [`restart`](Self::restart).
    pub fn kill(&mut self, process: Process) -> Result<(), ProcessError> {
        self.cluster.kill(process)
    }

    /// Sends SIGKILL to a process if it runs, and restarts it.
    pub fn restart(&mut self, process: Process) -> Result<(), ProcessError> {
        self.cluster.restart(process)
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
        let waited = self.cluster.wait_until_ready(PATIENCE, poll).await;
        waited.map_err(|error| format!("{error}\n{}", self.cluster.log_tails()).into())
    }
}
