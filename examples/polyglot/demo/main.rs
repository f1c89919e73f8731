//! Not part of the shop: starts its processes, places orders, kills each process in turn, and audits the five
//! databases. The script `run` builds the services first.

mod customers;
mod shop;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use unanimo::BoxError;
use unanimo_harness::faults::{Killer, Victim};
use unanimo_harness::{Process, run_example};

use crate::customers::{Answers, Customers};
use crate::shop::{AGENTS, SERVERS, SERVICES, Shop};

const ORDERS_BETWEEN_KILLS: usize = 20;

/// The numbers of a run, by name.
type Counts = Vec<(&'static str, usize)>;

/// Places orders, kills each process in turn, and audits the five databases.
#[derive(Debug, Parser)]
#[command(bin_name = "examples/polyglot/run")]
struct Arguments {
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
    /// Repeat the round of kills for at least this long.
    #[arg(long, default_value_t = 0.0)]
    seconds: f64,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // No process of the shop is this program, so it has no role to serve.
    let serve = async |()| Ok(());
    run_example("polyglot", None, serve, async |folder| {
        demonstrate(folder, &arguments).await
    })
    .await
}

/// Runs the whole example. Returns whether the audit holds.
async fn demonstrate(folder: &Path, arguments: &Arguments) -> Result<bool, BoxError> {
    let mut shop = Shop::start(folder).await?;
    let customers = Customers::start(shop.route("orders", "orders"))?;
    let kills = kill_in_turn(&mut shop, &customers, arguments.seconds).await;
    let kills = kills.map_err(|error| format!("{error}; the last failure: {}", customers.last_failure()))?;
    let answers = customers.finish().await;

    let left_prepared = wait_for_prepared(&mut shop).await?;
    let violations = count_violations(&shop, &answers).await?;
    let answered = |answer| answers.values().filter(|other| **other == answer).count();
    let mut counts = vec![
        ("orders", answers.len()),
        ("committed", answered(Some(true))),
        ("refused", answered(Some(false))),
        ("unknown", answered(None)),
        ("violations", violations),
        ("left_prepared", left_prepared),
    ];
    counts.extend(kills);
    match arguments.json {
        true => println!("{}", serde_json::Value::from_iter(counts)),
        false => counts
            .iter()
            .for_each(|(name, count)| println!("{name:16}{count}")),
    }
    Ok(violations + answered(None) + left_prepared == 0)
}

/// Kills every process once, with a leader for each node, and repeats that until the time is up.
async fn kill_in_turn(shop: &mut Shop, customers: &Customers, seconds: f64) -> Result<Counts, BoxError> {
    let named = |names: &[_]| Vec::from_iter(names.iter().map(|&name| Victim::Role(Process::Service(name))));
    let groups = [
        ("service_kills", named(&SERVICES)),
        ("agent_kills", named(&AGENTS.map(|(agent, _)| agent))),
        ("database_kills", named(&SERVERS)),
        ("leader_kills", vec![Victim::Leader; shop.cluster.nodes().len()]),
    ];
    let (mut killer, started) = (Killer::new(shop)?, Instant::now());
    loop {
        let round = groups.iter().flat_map(|(_, victims)| victims).copied();
        killer
            .in_turn(round, ORDERS_BETWEEN_KILLS, || customers.orders())
            .await?;
        if started.elapsed().as_secs_f64() >= seconds {
            break;
        }
    }
    let kills = killer.finish().await?;
    let count = |victims: Vec<_>| kills.iter().filter(|kill| victims.contains(&kill.victim)).count();
    Ok(groups.map(|(name, victims)| (name, count(victims))).to_vec())
}

/// Waits for the end of all prepared transactions, and returns the number of those that do not end.
async fn wait_for_prepared(shop: &mut Shop) -> Result<usize, BoxError> {
    let have_ended = async || match shop.databases.count_prepared().await {
        Ok(0) => Ok(()),
        other => Err(format!("prepared transactions: {other:?}")),
    };
    if let Err(error) = shop.cluster.wait_until(have_ended).await {
        eprintln!("{error}");
    }
    shop.databases.count_prepared().await
}

/// Prints and counts the orders that have a wrong answer, or whose effects differ from their answer.
async fn count_violations(shop: &Shop, answers: &Answers) -> Result<usize, BoxError> {
    let mut effects = BTreeMap::from_iter(answers.keys().map(|&order| (order, [0; SERVICES.len()])));
    for (index, name) in SERVICES.into_iter().enumerate() {
        for order in shop.databases.query(name, &format!("table {name}")).await? {
            effects.entry(order).or_default()[index] += 1;
        }
    }
    effects.retain(|order, counts| !is_right(*order, answers.get(order).copied(), counts));
    for (order, counts) in &effects {
        let (answer, counts) = (
            answers.get(order),
            BTreeMap::from_iter(SERVICES.iter().zip(counts)),
        );
        eprintln!("order {order}: committed is {answer:?}, and the effects are {counts:?}");
    }
    Ok(effects.len())
}

/// `answer` is `None` if no customer has placed the order.
fn is_right(order: i64, answer: Option<Option<bool>>, effects: &[u32]) -> bool {
    let all_are = |count| effects.iter().all(|other| *other == count);
    // The services refuse the multiples of five, and no others.
    let is_refused = order % 5 == 0;
    match answer {
        Some(Some(true)) => !is_refused && all_are(1),
        Some(Some(false)) => is_refused && all_are(0),
        Some(None) => all_are(0) || all_are(1),
        None => all_are(0),
    }
}
