//! One run of the demo: simulates customers, kills services, and audits the result.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use tokio::time::Instant;
use unanimo_client::{Client, Decision};
use unanimo_postgres_sqlx::BoxError;

use crate::checkout::{CustomerOrder, place};
use crate::demo::audit::{Answers, audit};
use crate::demo::processes::{Process, Shop};
use crate::demo::report::Report;

const ORDERS: u32 = 400;
/// Number of concurrent customers.
const CUSTOMERS: u32 = 16;
/// The services to kill, each after this many answers.
const KILLS: [(usize, Process); 2] = [(130, Process::StockService), (260, Process::OrderService)];
/// The items, ordered in turn.
const ITEMS: [&str; 4] = ["lamp", "chair", "table", "shelf"];

/// Waits until the shop takes orders, and returns a client.
pub async fn open(shop: &mut Shop) -> Result<Client, BoxError> {
    let client = Client::connect("shop".parse()?, shop.coordinators())?;
    // This order is always refused: by the cluster until both services have registered, and then by the stock
    // service.
    let first = CustomerOrder {
        number: 0,
        customer: "the owner".to_owned(),
        item: "nothing".to_owned(),
        quantity: 1,
    };
    let place_first = async || place(&client, &first).await.map_err(|error| error.to_string());
    shop.wait_until(place_first).await?;
    Ok(client)
}

/// Simulates customers, kills services meanwhile, and audits.
pub async fn run(shop: &mut Shop) -> Result<Report, BoxError> {
    let client = open(shop).await?;
    let stock = shop.books().await?.free;
    let started = Instant::now();
    let (mut answers, mut unanswered, mut killed) = (Answers::new(), Vec::new(), Vec::new());
    let place_order = async |order: CustomerOrder| (order.number, place(&client, &order).await);
    let mut placing = stream::iter(orders())
        .map(place_order)
        .buffer_unordered(CUSTOMERS as usize);
    while let Some((number, answer)) = placing.next().await {
        if let Err(error) = &answer {
            unanswered.push(format!("order {number}: {error}"));
        }
        answers.insert(number, answer.ok());
        if let Some((_, service)) = KILLS.iter().find(|(after, _)| *after == answers.len()) {
            shop.restart(*service)?;
            killed.push(service.to_string());
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    let books = shop.books().await?;
    let (mut placed, mut refused) = (0, BTreeMap::new());
    for answer in answers.values().flatten() {
        match answer {
            Decision::Commit => placed += 1,
            Decision::Abort(reason) => *refused.entry(reason.to_string()).or_default() += 1,
        }
    }
    Ok(Report {
        orders: answers.len(),
        placed,
        refused,
        unanswered,
        seconds,
        killed,
        violations: audit(&stock, &answers, &books),
        left: books.free,
    })
}

fn orders() -> impl Iterator<Item = CustomerOrder> {
    (1..=ORDERS).map(|number| CustomerOrder {
        number: number.into(),
        customer: format!("customer {}", number % CUSTOMERS + 1),
        item: ITEMS[number as usize % ITEMS.len()].to_owned(),
        quantity: number % 3 + 1,
    })
}
