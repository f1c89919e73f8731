//! The processes of the services: relays, consumers and participants.

use std::fmt::Display;
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use unanimo_mariadb::{MariaDb, Xa};
use unanimo_messages::{BoxError, RelayOptions};
use unanimo_participant::{Credentials, Participant, ParticipantOptions};
use unanimo_postgres::{Postgres, Sql};

use super::consumer::{self, ship, take};
use super::database::{AnyConnector, DatabaseKind};
use super::setup::{Role, Service, Setup};
use crate::cluster::CLUSTER;

/// How long a process waits for a database that restarts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum branches in flight per process. PostgreSQL's `max_prepared_transactions` has to suffice for all
/// processes.
const IN_FLIGHT: usize = 50;

/// Arguments of a process, which the rig starts.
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
            let database = retry_connect(async || AnyConnector::new(database).await).await?;
            let participating = participate(
                &setup,
                role,
                &setup.shop,
                |postgres| postgres.operation(ship::<Sql>),
                |xa| xa.operation(|mut sql, order| async move { ship(&mut sql, order).await }),
            );
            tokio::select! {
                ended = participating => ended,
                ended = consumer::run(&setup, role, database) => ended,
            }
        }
        Role::Stock => {
            let participating = participate(
                &setup,
                role,
                &setup.stock,
                |postgres| postgres.operation(take::<Sql>),
                |xa| xa.operation(|mut sql, order| async move { take(&mut sql, order).await }),
            );
            participating.await
        }
    }
}

/// Serves the participant of a service, with the operation that one of the two functions adds. On PostgreSQL
/// its journal is in the service's database, and several processes serve it. XA needs a data folder, and so a
/// single process.
async fn participate(
    setup: &Setup,
    role: Role,
    service: &Service,
    on_postgres: fn(Postgres) -> Postgres,
    on_xa: fn(Xa) -> Xa,
) -> Result<(), BoxError> {
    let is_xa = setup.database != DatabaseKind::Postgres;
    if is_xa && role == Role::Consumer2 {
        return pending().await;
    }
    let address = setup.addresses[&role].clone();
    // Binds first, so that a second process with the same address fails before it does anything else.
    let listener = TcpListener::bind(&address).await?;
    let (cluster, name) = (CLUSTER.parse()?, service.name.parse()?);
    let coordinators = setup.coordinators.clone();
    let mut options = match is_xa {
        true => {
            let data = setup.folder.join(format!("{}-data", service.name));
            ParticipantOptions::new(cluster, name, address, coordinators, data)
        }
        false => ParticipantOptions::without_folder(cluster, name, address, coordinators),
    };
    options.in_flight = IN_FLIGHT;
    let credentials = Credentials::open(&service.certificate)?;
    let url = &service.database;
    if is_xa {
        let xa = retry_connect(async || MariaDb::connect(url, &options).await?.xa().await).await?;
        let participant = Participant::start(options.with_credentials(credentials), on_xa(xa)).await?;
        return Ok(participant.serve(listener, pending()).await?);
    }
    let postgres = retry_connect(async || Postgres::connect(url, &options).await).await?;
    let participant =
        Participant::start(options.with_credentials(credentials), on_postgres(postgres)).await?;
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
