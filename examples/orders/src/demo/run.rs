//! One run of the demo: simulates customers, kills services, audits the result, and sums it up.

use std::collections::BTreeMap;
use std::fmt;

use futures::{StreamExt as _, stream};
use serde::Serialize;
use tokio::time::Instant;
use unanimo::{BoxError, Client, Cluster, Outcome};
use unanimo_harness::Process;
use unanimo_harness::faults::{Killer, Victim};

use crate::checkout::{CustomerOrder, purchase};
use crate::demo::audit::{Answer, Answers, audit};
use crate::demo::deployment::{ORDER_SERVICE, STOCK_SERVICE, Shop};

const ORDERS: u32 = 400;
/// Number of concurrent customers.
const CUSTOMERS: u32 = 16;
/// The services to kill, each after this many answers.
const KILLS: [(usize, Process); 2] = [(130, STOCK_SERVICE), (260, ORDER_SERVICE)];
/// The items, ordered in turn.
const ITEMS: [&str; 4] = ["lamp", "chair", "table", "shelf"];

/// Waits until the shop takes orders, and returns a client.
pub async fn open(shop: &mut Shop) -> Result<Client, BoxError> {
    let client = Cluster::new("shop", shop.cluster.coordinators())?.client()?;
    // This order is always refused: by the cluster until both services have registered, and then by the stock
    // service.
    let first = CustomerOrder {
        number: 0,
        customer: "the owner".to_owned(),
        item: "nothing".to_owned(),
        quantity: 1,
    };
    let place_first = async || {
        purchase(&client, &first)
            .run()
            .await
            .map_err(|error| error.to_string())
    };
    let _refused = shop.cluster.wait_until(place_first).await?;
    Ok(client)
}

/// Simulates customers, kills services meanwhile, and audits.
pub async fn run(shop: &mut Shop) -> Result<Report, BoxError> {
    let client = open(shop).await?;
    let stock = shop.books().await?.free;
    let started = Instant::now();
    let (mut answers, mut killer) = (Answers::new(), Killer::new(&mut shop.cluster)?);
    let place_order = async |order: CustomerOrder| (order.number, place(&client, &order).await);
    let mut placing = stream::iter(orders())
        .map(place_order)
        .buffer_unordered(CUSTOMERS as usize);
    while let Some((number, answer)) = placing.next().await {
        answers.insert(number, answer);
        if let Some((_, service)) = KILLS.iter().find(|(after, _)| *after == answers.len()) {
            killer.restart(Victim::Role(*service)).await?;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    let kills = killer.finish().await?;
    let books = shop.books().await?;
    let (mut placed, mut refused, mut unanswered) = (0, BTreeMap::new(), Vec::new());
    for (number, answer) in &answers {
        match answer {
            Answer::Placed => placed += 1,
            Answer::Refused(reason) => *refused.entry(reason.clone()).or_default() += 1,
            Answer::Unknown(error) => unanswered.push(format!("order {number}: {error}")),
        }
    }
    Ok(Report {
        orders: answers.len(),
        placed,
        refused,
        unanswered,
        seconds,
        killed: kills.iter().map(|kill| kill.role.to_string()).collect(),
        violations: audit(&stock, &answers, &books),
        left: books.free,
    })
}

async fn place(client: &Client, order: &CustomerOrder) -> Answer {
    match purchase(client, order).run().await {
        Ok(Outcome::Committed(_)) => Answer::Placed,
        Ok(aborted) => Answer::Refused(aborted.to_string()),
        Err(error) => Answer::Unknown(error.to_string()),
    }
}

fn orders() -> impl Iterator<Item = CustomerOrder> {
    (1..=ORDERS).map(|number| CustomerOrder {
        number: number.into(),
        customer: format!("customer {}", number % CUSTOMERS + 1),
        item: ITEMS[number as usize % ITEMS.len()].to_owned(),
        quantity: number % 3 + 1,
    })
}

/// The result of a run. Its JSON has the same fields.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Orders that were sent.
    pub orders: usize,
    /// Orders that were placed.
    pub placed: usize,
    /// Orders that were refused, by reason.
    pub refused: BTreeMap<String, usize>,
    /// The errors of orders without an answer, which may or may not have been placed.
    pub unanswered: Vec<String>,
    /// Duration of the run, in seconds.
    pub seconds: f64,
    /// The remaining stock of each item.
    pub left: BTreeMap<String, i64>,
    /// The services that were killed and restarted.
    pub killed: Vec<String>,
    /// The violations that the audit found.
    pub violations: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} orders in {:.1} s", self.orders, self.seconds)?;
        writeln!(f, "  {:<28}{:>5}", "placed", self.placed)?;
        for (reason, orders) in &self.refused {
            writeln!(f, "  {reason:<28}{orders:>5}")?;
        }
        writeln!(f, "  {:<28}{:>5}", "without an answer", self.unanswered.len())?;
        writeln!(f, "left in stock")?;
        for (item, left) in &self.left {
            writeln!(f, "  {item:<28}{left:>5}")?;
        }
        writeln!(f, "killed and restarted: {}", self.killed.join(", "))?;
        for problem in self.unanswered.iter().chain(&self.violations) {
            writeln!(f, "{problem}")?;
        }
        f.write_str(match self.violations.is_empty() {
            true => "The audit holds: each recorded order has its goods, and all other goods are in stock.",
            false => "The audit does not hold.",
        })
    }
}
