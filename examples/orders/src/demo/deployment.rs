//! The processes of the shop: three coordinators, both services, and a private database server for each
//! service.

use std::path::Path;

use unanimo::BoxError;
use unanimo_harness::{Cluster, ClusterOptions, Flavor, MariaDbServer, PostgresServer, Process};

use crate::demo::books::Books;

/// The service on PostgreSQL.
pub const ORDER_SERVICE: Process = Process::Service("order-service");
/// The service on MariaDB.
pub const STOCK_SERVICE: Process = Process::Service("stock-service");

/// All processes of the shop. Dropping it kills them and waits for their exit.
pub struct Shop {
    /// The coordinators, the services and the database servers.
    pub cluster: Cluster<Process>,
    /// The connection string of the order service's database.
    pub orders_url: String,
    stock_url: String,
}

impl Shop {
    /// Starts everything, with all data and logs in this folder. `executable` is this example's program.
    /// Blocks for a few seconds.
    pub fn start(executable: &Path, folder: &Path) -> Result<Self, BoxError> {
        let settings = [("max_prepared_transactions", "100")];
        let postgres = PostgresServer::start(&folder.join("postgres"), &settings)?;
        let mariadb = MariaDbServer::start_as(Flavor::MariaDb, &folder.join("mariadb"), &[])?;
        let (orders_url, stock_url) = (postgres.url("postgres"), mariadb.url("main"));
        let options = ClusterOptions::new("shop", executable);
        let mut cluster = Cluster::launch(folder, options, Process::Coordinator)?;
        cluster.add_server(Process::Service("postgres"), postgres);
        cluster.add_server(Process::Service("mariadb"), mariadb);
        for (service, database) in [(ORDER_SERVICE, &orders_url), (STOCK_SERVICE, &stock_url)] {
            let mut arguments = vec![
                service.to_string(),
                format!("--database={database}"),
                format!("--listen={}", cluster.reserve_address()?),
                format!("--coordinators={}", cluster.coordinators().join(",")),
            ];
            if service == STOCK_SERVICE {
                arguments.push(format!("--data={}", cluster.data(service).display()));
            }
            cluster.start_service(service, arguments)?;
        }
        Ok(Self {
            cluster,
            orders_url,
            stock_url,
        })
    }

    /// Waits until no transaction is prepared, and then reads both databases. The wait is needed because
    /// customers may receive their answers before the services commit.
    pub async fn books(&mut self) -> Result<Books, BoxError> {
        let read = async || {
            let books = Books::read(&self.orders_url, &self.stock_url).await;
            let books = books.map_err(|error| error.to_string())?;
            match books.prepared {
                0 => Ok(books),
                left => Err(format!("left prepared: {left} transactions in the databases")),
            }
        };
        self.cluster.wait_until(read).await
    }
}
