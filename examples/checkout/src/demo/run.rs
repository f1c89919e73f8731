//! One run of the demo: simulates customers, kills processes, and audits the result.

use std::time::Instant;

use tokio::task::JoinSet;
use unanimo::BoxError;
use unanimo_harness::faults::{Killer, Victim};

use crate::demo::audit::{audit, read_books};
use crate::demo::customers::{Answer, Answers, click_twice};
use crate::demo::deployment::{Deployment, Process};
use crate::demo::report::{Report, RunResult};
use crate::http_client::HttpClient;

/// Number of concurrent customers.
const CONCURRENCY: usize = 16;

/// The customers and the faults of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of customers.
    pub customers: usize,
    /// The processes to kill, at even intervals during the run.
    pub kill: Vec<Process>,
}

/// Runs the plan with the idempotency layer, and then without it.
pub async fn run(deployment: &mut Deployment, plan: &Plan) -> Result<Report, BoxError> {
    let with_keys = run_and_audit(deployment, plan, "ann").await?;
    deployment.remove_keys().await?;
    let without_keys = run_and_audit(deployment, plan, "bob").await?;
    Ok(Report {
        with_keys,
        without_keys,
    })
}

/// Runs the plan with customers whose names begin with `name`, and audits.
async fn run_and_audit(deployment: &mut Deployment, plan: &Plan, name: &str) -> Result<RunResult, BoxError> {
    deployment.wait_until_open().await?;
    let (http, shops, started) = (HttpClient::default(), deployment.shops(), Instant::now());
    let (mut clicking, mut answers) = (JoinSet::new(), Answers::new());
    let mut killer = Killer::new(deployment)?;
    let mut numbers = 0..plan.customers;
    let mut victims = plan.kill.iter();
    let customers_per_kill = (plan.customers / (plan.kill.len() + 1)).max(1);
    loop {
        while clicking.len() < CONCURRENCY
            && let Some(number) = numbers.next()
        {
            // Non-ASCII, because servers differ in their default character sets.
            let customer = format!("{name}-安-{number}@example.com");
            clicking.spawn(click_twice(http.clone(), shops.clone(), customer, number));
        }
        let Some(answered) = clicking.join_next().await else {
            break;
        };
        let (customer, both) = answered?;
        answers.insert(customer, both);
        if answers.len() % customers_per_kill == 0
            && let Some(victim) = victims.next()
        {
            // No further customer begins meanwhile, so that the load lasts for all kills.
            killer.restart(Victim::Role(*victim)).await?;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    let kills = killer.finish().await?;
    let books = read_books(deployment).await?;
    let count = |is: fn(&Answer) -> bool| answers.values().filter(|[one, _]| is(one)).count();
    Ok(RunResult {
        customers: answers.len(),
        placed: count(|answer| matches!(answer, Answer::Placed(_))),
        refused: count(|answer| matches!(answer, Answer::Refused(_))),
        seconds,
        killed: kills.iter().map(|kill| kill.role.to_owned()).collect(),
        findings: audit(&answers, &books),
    })
}
