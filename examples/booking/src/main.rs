//! The `booking` command: see the README beside this crate.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use booking::ServiceKind;
use booking::crash::CrashPlan;
use booking::demo::{CLUSTER, Deployment, run};
use booking::process::ServiceConfig;
use clap::{Parser, Subcommand};
use unanimo::{BoxError, Cluster};
use unanimo_core::Address;
use unanimo_harness::{run_coordinator, run_example};

/// Books journeys of a seat, a room and a payment at three services atomically, and audits the result.
///
/// Starts three coordinators and three services, and stops them at the end. Exits with code 0 only if the
/// audit holds and at least one journey was booked.
#[derive(Debug, Parser)]
#[command(name = "booking", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Role>,
    /// Journeys to book.
    #[arg(long, default_value_t = 300, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    journeys: u32,
    /// Journeys in flight.
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    at_once: u32,
}

#[derive(Debug, Subcommand)]
enum Role {
    /// Run a coordinator node.
    #[command(hide = true)]
    Coordinator {
        #[arg(long)]
        config: PathBuf,
    },
    /// Run one of the services.
    #[command(hide = true)]
    Service {
        #[arg(long)]
        name: ServiceKind,
        #[arg(long)]
        listen: Address,
        #[arg(long, value_delimiter = ',')]
        coordinators: Vec<String>,
        #[arg(long)]
        data: PathBuf,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    let Arguments {
        command,
        journeys,
        at_once,
    } = Arguments::parse();
    run_example("booking", command, serve, async |folder| {
        run_journeys(folder, journeys as usize, at_once as usize).await
    })
    .await
}

/// Runs one process of the cluster.
async fn serve(role: Role) -> Result<(), BoxError> {
    match role {
        Role::Coordinator { config } => run_coordinator(&config).await?,
        Role::Service {
            name,
            listen,
            coordinators,
            data,
        } => {
            let config = ServiceConfig {
                service_kind: name,
                cluster: Cluster::new(CLUSTER, coordinators)?,
                listen: listen.to_string(),
                data,
                crashes: CrashPlan::from_environment()?,
            };
            booking::process::run(config).await?;
        }
    }
    Ok(())
}

/// Books journeys on a new cluster. Returns whether the audit found no violation and at least one journey was
/// booked.
async fn run_journeys(folder: &Path, journeys: usize, concurrency: usize) -> Result<bool, BoxError> {
    let mut deployment = Deployment::start(&std::env::current_exe()?, folder)?;
    let report = run(&mut deployment, journeys, concurrency).await?;
    println!("{report}");
    Ok(report.holds())
}
