//! The `checkout` command. Without a subcommand it runs the whole example; the subcommands are its processes.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use checkout::demo::{Deployment, PROCESSES, Plan, Process, run};
use checkout::{order_service, outside, payment_service, stock_service};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, Subcommand};
use unanimo::BoxError;
use unanimo_harness::{run_coordinator, run_example};

/// Simulates customers who click twice on their orders, kills all processes in turn, and audits the effects
/// of the orders.
///
/// Runs with idempotency keys, and then without. Starts all services, PostgreSQL, MariaDB and NATS, and stops
/// them at the end. Exits with code 0 only if, in the run with keys, each placed order has one charge, one
/// reservation and one mail, and the other orders have none.
#[derive(Debug, Parser)]
#[command(name = "checkout", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    role: Option<Role>,
    /// The number of customers in each run.
    #[arg(long, default_value_t = 260)]
    customers: usize,
    /// The processes to kill, at even intervals during the run. All of them by default.
    #[arg(long, value_parser = process(), value_delimiter = ',', value_name = "PROCESS")]
    kill: Vec<Process>,
    /// Print the summary as a JSON object.
    #[arg(long)]
    json: bool,
    /// Start the shop for a browser, without any customers, until Ctrl-C.
    #[arg(long)]
    open: bool,
}

#[derive(Debug, Subcommand)]
enum Role {
    /// Run a coordinator node.
    #[command(hide = true)]
    Coordinator {
        #[arg(long)]
        config: PathBuf,
    },
    /// Run a process of the order service.
    #[command(hide = true)]
    OrderService(order_service::OrderServiceSettings),
    /// Run the payment service.
    #[command(hide = true)]
    PaymentService(payment_service::PaymentServiceSettings),
    /// Run the stock service.
    #[command(hide = true)]
    StockService(stock_service::StockServiceSettings),
    /// Run the payment provider.
    #[command(hide = true)]
    PaymentProvider(outside::ExternalServiceSettings),
    /// Run the mail service.
    #[command(hide = true)]
    MailService(outside::ExternalServiceSettings),
}

fn process() -> impl TypedValueParser<Value = Process> {
    let find = |name: String| PROCESSES.into_iter().find(|process| *process == name);
    PossibleValuesParser::new(PROCESSES).try_map(move |name| find(name).ok_or("no such process"))
}

#[tokio::main]
async fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    let role = arguments.role.take();
    run_example("checkout", role, serve, async |folder| {
        demonstrate(folder, arguments).await
    })
    .await
}

/// Runs one process.
async fn serve(role: Role) -> Result<(), BoxError> {
    match role {
        Role::Coordinator { config } => run_coordinator(&config).await,
        Role::OrderService(settings) => order_service::run(settings).await,
        Role::PaymentService(settings) => payment_service::run(settings).await,
        Role::StockService(settings) => stock_service::run(settings).await,
        Role::PaymentProvider(settings) => outside::run_payment_provider(settings).await,
        Role::MailService(settings) => outside::run_mail_service(settings).await,
    }
}

/// Runs the whole example. Returns whether the audit holds.
async fn demonstrate(folder: &Path, arguments: Arguments) -> Result<bool, BoxError> {
    let Arguments {
        customers,
        mut kill,
        json,
        open,
        role: _,
    } = arguments;
    if kill.is_empty() {
        kill = PROCESSES.to_vec();
    }
    let mut deployment = Deployment::start(&std::env::current_exe()?, folder).await?;
    if open {
        deployment.wait_until_open().await?;
        let [shop, _] = deployment.shops();
        println!("The shop is at {shop}/ until you press Ctrl-C.");
        pending::<()>().await;
    }
    let report = run(&mut deployment, &Plan { customers, kill }).await?;
    match json {
        true => println!("{}", serde_json::to_string(&report)?),
        false => println!("{report}"),
    }
    Ok(report.holds())
}
