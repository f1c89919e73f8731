//! The processes of the services: relays, consumers and participants.

use std::fmt::Display;
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use unanimo_messages::{BoxError, PostgresConnector, RelayOptions};
use unanimo_participant::{Credentials, Participant, ParticipantOptions};
use unanimo_postgres::Postgres;

use super::consumer::{self, ship, take};
use super::setup::{Role, Service, Setup};
use crate::cluster::CLUSTER;

/// How long a process waits for a database that restarts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum branches in flight per process. PostgreSQL's `max_prepared_transactions` has to suffice for all processes.
const IN_FLIGHT: usize = 50;

/// Arguments of a process, which the harness starts.
#[derive(Debug, clap::Args)]
pub struct ProcessArguments {
    #[arg(long, value_enum)]
    role: Role,
    /// The file with all other options.
    #[arg(long)]
    setup: PathBuf,
}

/// Runs a process until it is killed or fails.
///
/// # Errors
///
/// The process failed. The run fails, too.
pub async fn run_process(arguments: &ProcessArguments) -> Result<(), BoxError> {
    let setup = Setup::read(&arguments.setup)?;
    let role = arguments.role;
    match role {
        Role::Relay1 | Role::Relay2 => {
            let _relay = retry_connect(async || {
                let options = RelayOptions::new(&setup.shop.database, &setup.shop.name);
                setup.broker.start_relay(&setup.broker_url, options).await
            })
            .await?;
            pending().await
        }
        Role::Consumer1 | Role::Consumer2 => {
            let database = &setup.shop.database;
            let database = retry_connect(async || PostgresConnector::new(database, None).await).await?;
            let participating = participate(&setup, role, &setup.shop, |postgres| postgres.operation(ship));
            tokio::select! {
                ended = participating => ended,
                ended = consumer::run(&setup, role, database) => ended,
            }
        }
        Role::Stock => participate(&setup, role, &setup.stock, |postgres| postgres.operation(take)).await,
    }
}

/// Serves the participant of a service, whose journal is in the service's database. Several processes may serve the same participant.
async fn participate(
    setup: &Setup,
    role: Role,
    service: &Service,
    add_operation: fn(Postgres) -> Postgres,
) -> Result<(), BoxError> {
    let address = setup.addresses[&role].clone();
    // Binds first, so that a second process with the same address fails before it does anything else.
    let listener = TcpListener::bind(&address).await?;
    let (cluster, name) = (CLUSTER.parse()?, service.name.parse()?);
    let mut options = ParticipantOptions::without_folder(cluster, name, address, setup.coordinators.clone());
    options.in_flight = IN_FLIGHT;
    let postgres = retry_connect(async || Postgres::connect(&service.database, &options).await).await?;
    let options = options.with_credentials(Credentials::open(&service.certificate)?);
    let participant = Participant::start(options, add_operation(postgres)).await?;
    Ok(participant.serve(listener, pending()).await?)
}

/// Retries a first connection while the server restarts.
async fn retry_connect<T, E: Display>(connect: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    loop {
        match connect().await {
            Err(error) if Instant::now() < deadline => {
                tracing::warn!(%error, "cannot connect; retrying");
            }
            connected => return connected,
        }
        sleep(RETRY_INTERVAL).await;
    }
}
