//! Tests that each message takes effect once in every service, in per-key order, while the processes that
//! handle it are killed.
//!
//! A load generator sends orders through the outbox of a shop. A relay publishes them, and a consumer handles
//! each in a distributed transaction across two services, which sends the next message. A second consumer
//! handles that message. Meanwhile the database, the broker, relays, consumers and leaders are killed in
//! turn. The audit then compares the effects with the sent messages.

mod audit;
mod broker;
mod consumer;
mod database;
mod deliveries;
mod effects;
mod kills;
mod load;
mod process;
mod report;
mod setup;
mod world;

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;
use unanimo_harness::duration;
use unanimo_messages::BoxError;

use self::broker::Broker;
use self::database::{AnyConnector, DatabaseKind};
use self::load::send_orders;
use self::world::World;
use crate::random::Seed;
use crate::run::interrupted;

pub use process::{ProcessArguments, run_process};
pub use report::Report;

/// The allowed intervals between kills. The minimum exceeds the longest downtime of a killed process, 1.5 s.
const KILL_INTERVAL_RANGE: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(3600);

/// Arguments of a run.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The message broker.
    #[arg(long, value_enum)]
    broker: Broker,
    /// The database server of all services.
    #[arg(long, value_enum, default_value = "postgres")]
    database: DatabaseKind,
    /// Duration of the load and the kills.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Time from one kill to the next.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration(KILL_INTERVAL_RANGE))]
    kill_every: Duration,
    /// Handle messages without the inbox. The run fails unless some effects are duplicated.
    #[arg(long)]
    without_inbox: bool,
    /// The seed of all random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print the result as one line of JSON.
    #[arg(long)]
    pub json: bool,
}

/// Executes a run, unless it is interrupted (SIGINT, SIGTERM). Keeps the logs and the data of a failed run.
///
/// # Errors
///
/// The run has no result: it was interrupted, or a process could not be started or exited unexpectedly.
pub async fn run(arguments: &Arguments) -> Result<Report, BoxError> {
    let folder = tempfile::Builder::new().prefix("jepsen-messages-").tempdir()?;
    let ended = tokio::select! {
        ended = run_in(folder.path(), arguments) => ended,
        signal = interrupted() => Err(format!("interrupted by {signal}").into()),
    };
    if !ended.as_ref().is_ok_and(Report::holds) {
        let folder = folder.keep();
        tracing::error!(folder = %folder.display(), "the run failed; its logs and data are kept");
    }
    ended
}

async fn run_in(folder: &Path, arguments: &Arguments) -> Result<Report, BoxError> {
    let mut world = World::start(
        arguments.broker,
        arguments.database,
        !arguments.without_inbox,
        folder,
    )
    .await?;
    let ended = run_and_audit(&mut world, arguments).await;
    if !ended.as_ref().is_ok_and(Report::holds) {
        tracing::error!("log tails:\n{}", world.cluster.log_tails());
    }
    ended
}

async fn run_and_audit(world: &mut World, arguments: &Arguments) -> Result<Report, BoxError> {
    world.start_services().await?;
    let database = AnyConnector::new(&world.setup.shop.database).await?;
    let seed = Seed(arguments.seed);
    let until = Instant::now() + Duration::from_secs(arguments.seconds);
    let (confirmed, kills) = tokio::try_join!(
        async { Ok::<_, BoxError>(send_orders(&database, seed, until).await) },
        world.kill_in_turn(arguments.kill_every, until, seed.stream("kills")),
    )?;
    Ok(Report {
        broker: arguments.broker,
        database: arguments.database,
        seconds: arguments.seconds,
        seed: arguments.seed,
        with_inbox: !arguments.without_inbox,
        audit: world.audit(confirmed).await?,
        kills,
    })
}
