//! The command line of `jepsen-style-tests messages`.

use std::ops::RangeInclusive;
use std::time::Duration;

use unanimo_harness::duration;

use super::broker::Broker;
use super::database::DatabaseKind;

/// The allowed intervals between kills. The minimum exceeds the longest downtime of a killed process, 1.5 s.
const KILL_INTERVAL_RANGE: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(3600);

/// Arguments of a run.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The message broker.
    #[arg(long, value_enum)]
    pub(super) broker: Broker,
    /// The database server of all services.
    #[arg(long, value_enum, default_value = "postgres")]
    pub(super) database: DatabaseKind,
    /// Duration of the load and the kills.
    #[arg(long, default_value_t = 60)]
    pub(super) seconds: u64,
    /// Time from one kill to the next.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration(KILL_INTERVAL_RANGE))]
    pub(super) kill_every: Duration,
    /// Handle messages without the inbox. The run fails unless some effects are duplicated.
    #[arg(long)]
    pub(super) without_inbox: bool,
    /// The seed of all random choices.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Print the result as one line of JSON.
    #[arg(long)]
    pub json: bool,
}
