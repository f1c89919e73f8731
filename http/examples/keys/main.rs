//! Tests the layer's guarantees with many requests, and measures its overhead, on private servers:
//! `cargo run --release -p unanimo-http --example keys -- --help`

#![allow(clippy::unwrap_used, missing_docs)]

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum, value_parser};
use guarantees::{drop_at_each_await, send_concurrently};
use kills::{kill_while_serving, serve_as_child};
use serde_json::{Value, json};
use shop::{Shop, long_timeouts};
use unanimo_http::{Dialect, IdempotencyOptions};
use unanimo_service_database::world::World;

#[path = "../../tests/idempotency/client.rs"]
mod client;
#[path = "../../tests/idempotency/guarantees.rs"]
mod guarantees;
#[path = "../../tests/idempotency/kills.rs"]
mod kills;
mod rates;
#[allow(dead_code, reason = "only the tests make the shop's handlers fail")]
#[path = "../../tests/idempotency/shop.rs"]
mod shop;

/// Orders per wave, whose requests are sent concurrently. With 128 requests per order, both processes reach
/// the default `in_flight`.
const WAVE: usize = 16;

/// Tests the guarantees of the idempotency layer on private servers with durable commits. The servers store
/// their data in the temporary folder, which has to be on a disk for `rates`.
///
/// Exits with code 0 only if the guarantee holds.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    guarantee: Guarantee,
    /// The database to test. Default: both, in sequence.
    #[arg(long, global = true, value_enum)]
    database: Option<Database>,
    /// Print the figures of each database as a JSON object.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Database {
    Postgres,
    Mariadb,
}

#[derive(Debug, Subcommand)]
enum Guarantee {
    /// Concurrent duplicate requests have one effect and identical responses.
    Equal {
        #[arg(long, default_value_t = 1000, value_parser = value_parser!(i64).range(1..))]
        keys: i64,
        /// Requests for each key, distributed over two processes.
        #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..=128))]
        requests: u16,
    },
    /// A request that is dropped at any of its awaits can be retried, and has one effect.
    Dropped {
        #[arg(long, default_value_t = 10_000, value_parser = value_parser!(i64).range(100..))]
        times: i64,
    },
    /// A request whose process is killed can be retried, and has one effect.
    Killed {
        #[arg(long, default_value_t = 20, value_parser = value_parser!(i64).range(1..))]
        times: i64,
    },
    /// The throughput is near that of the same handler without keys.
    Rates {
        /// Number of turns for each client count. Each turn measures once with keys and once without.
        #[arg(long, default_value_t = 15, value_parser = value_parser!(u16).range(1..))]
        turns: u16,
        /// Duration of each measurement, in seconds.
        #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
        seconds: u64,
    },
}

struct TrialResult {
    holds: bool,
    text: String,
    figures: Value,
}

impl Guarantee {
    /// Panics at the first request that violates a guarantee.
    async fn try_on(&self, shop: &Arc<Shop>) -> TrialResult {
        let (text, figures) = match *self {
            Self::Equal { keys, requests } => {
                let options = IdempotencyOptions {
                    in_flight: IdempotencyOptions::default().in_flight,
                    ..long_timeouts()
                };
                let processes = [shop.start(options.clone()), shop.start(options)];
                for first in (0..keys).step_by(WAVE) {
                    let orders = first..keys.min(first + WAVE as i64);
                    let answers = send_concurrently(&processes, orders, "once", requests.into()).await;
                    assert!(answers.iter().all(|answer| answer.status == 201), "{answers:?}");
                }
                assert_eq!(shop.orders().await, [keys, keys]);
                let text = format!("{keys} keys with {requests} concurrent requests had {keys} effects");
                (text, json!({ "keys": keys, "requests": requests }))
            }
            Self::Dropped { times } => {
                let longest = drop_at_each_await(shop, times).await.as_secs_f64();
                let text =
                    format!("{times} dropped requests had {times} effects; slowest retry: {longest:.3} s");
                (text, json!({ "times": times, "longest_seconds": longest }))
            }
            Self::Killed { times } => {
                kill_while_serving(shop, times, &[]).await;
                let text = format!("{times} requests whose processes were killed had {times} effects");
                (text, json!({ "times": times }))
            }
            Self::Rates { turns, seconds } => {
                return rates::measure(shop, turns.into(), Duration::from_secs(seconds)).await;
            }
        };
        TrialResult {
            holds: true,
            text,
            figures,
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    serve_as_child().await;
    let arguments = Arguments::parse();
    let databases = match arguments.database {
        Some(database) => vec![database],
        None => vec![Database::Postgres, Database::Mariadb],
    };
    let mut holds = true;
    for database in databases {
        let (name, dialect) = match database {
            Database::Postgres => ("PostgreSQL", Dialect::Postgres),
            Database::Mariadb => ("MariaDB", Dialect::MariaDb),
        };
        let shop = Shop::new(World::new(dialect, "shop").await).await;
        let found = arguments.guarantee.try_on(&shop).await;
        holds &= found.holds;
        match arguments.json {
            true => println!(
                "{}",
                json!({ "database": name, "holds": found.holds, "figures": found.figures })
            ),
            false => println!("{name}: {}", found.text),
        }
    }
    match holds {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}
