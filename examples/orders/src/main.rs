//! The `orders` command. Without a subcommand it runs the whole shop; the subcommands are its processes.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use orders::demo::{Shop, run};
use orders::{order_service, stock_service};
use unanimo::{BoxError, Cluster};
use unanimo_harness::{run_coordinator, run_example};

/// Places orders at a service on PostgreSQL and a service on MariaDB, kills both under load, and compares
/// their databases.
///
/// Starts three coordinators, the services and the database servers, and stops them at the end. Exits with
/// code 0 only if each recorded order has its goods, and no other order has goods.
#[derive(Debug, Parser)]
#[command(name = "orders", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    role: Option<Role>,
    /// Print the summary as a JSON object.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Role {
    /// Run a coordinator node.
    #[command(hide = true)]
    Coordinator {
        #[arg(long)]
        config: PathBuf,
    },
    /// Run the order service.
    #[command(hide = true)]
    OrderService(Service),
    /// Run the stock service.
    #[command(hide = true)]
    StockService {
        #[command(flatten)]
        service: Service,
        #[arg(long)]
        data: PathBuf,
    },
}

#[derive(Debug, Args)]
struct Service {
    #[arg(long)]
    database: String,
    #[arg(long)]
    listen: String,
    #[arg(long, value_delimiter = ',')]
    coordinators: Vec<String>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Arguments { role, json } = Arguments::parse();
    run_example("orders", role, serve, async |folder| {
        run_and_audit(folder, json).await
    })
    .await
}

/// Runs one process of the shop.
async fn serve(role: Role) -> Result<(), BoxError> {
    match role {
        Role::Coordinator { config } => run_coordinator(&config).await,
        Role::OrderService(service) => {
            let cluster = Cluster::new("shop", service.coordinators)?;
            order_service::run(&cluster, &service.database, &service.listen).await
        }
        Role::StockService { service, data } => {
            let cluster = Cluster::new("shop", service.coordinators)?;
            stock_service::run(&cluster, &service.database, &service.listen, &data).await
        }
    }
}

/// Runs the whole shop. Returns whether the audit holds.
async fn run_and_audit(folder: &Path, as_json: bool) -> Result<bool, BoxError> {
    let (executable, folder) = (std::env::current_exe()?, folder.to_owned());
    let mut shop = tokio::task::spawn_blocking(move || Shop::start(&executable, &folder)).await??;
    let report = run(&mut shop).await?;
    match as_json {
        true => println!("{}", serde_json::to_string(&report)?),
        false => println!("{report}"),
    }
    Ok(report.violations.is_empty())
}
