//! Simulates customers who click twice.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use futures::future::join;
use http::StatusCode;
use http::header::RETRY_AFTER;
use serde_json::{Value, json};
use tokio::time::sleep;
use unanimo_core::participant::Backoff;

use crate::http_client::HttpClient;

/// How long a click is retried while there is no answer.
const TIMEOUT: Duration = Duration::from_secs(120);

const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// The baskets, ordered in turn. The first item sells out, and the last basket exceeds the limit of a
/// payment.
const BASKETS: [(&str, u32); 6] = [
    ("lamp", 2),
    ("chair", 1),
    ("chair", 3),
    ("table", 1),
    ("chair", 2),
    ("table", 2),
];

/// The answer to a click.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The order has this number.
    Placed(String),
    /// The order was refused, for this reason. It has no effects.
    Refused(String),
    /// No answer arrived before the timeout. Holds the last error.
    Missing(String),
}

/// The answers to both clicks of each customer.
pub type Answers = BTreeMap<String, [Answer; 2]>;

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Placed(order) => write!(f, "order {order}"),
            Self::Refused(reason) => write!(f, "a refusal ({reason})"),
            Self::Missing(error) => write!(f, "no answer ({error})"),
        }
    }
}

/// Sends the same order twice concurrently, once to each process of the shop.
pub(super) async fn click_twice(
    http: HttpClient,
    shops: [String; 2],
    customer: String,
    number: usize,
) -> (String, [Answer; 2]) {
    let (item, quantity) = BASKETS[number % BASKETS.len()];
    let order = json!({ "customer": customer, "item": item, "quantity": quantity });
    let key = format!("order {number}");
    let click = |first| click(&http, &shops, first, &key, &order);
    let (one, other) = join(click(0), click(1)).await;
    (customer, [one, other])
}

/// Retries a request with its key until it is answered. Attempts alternate between the processes, as behind a
/// load balancer.
async fn click(http: &HttpClient, shops: &[String; 2], first: usize, key: &str, order: &Value) -> Answer {
    let deadline = Instant::now() + TIMEOUT;
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    let mut attempt = first;
    loop {
        let url = format!("{}/orders", shops[attempt % shops.len()]);
        let error = match http.post(&url, key, order).await {
            Ok(response) => {
                let text = String::from_utf8_lossy(response.body()).into_owned();
                let is_final =
                    !response.status().is_server_error() && !response.headers().contains_key(RETRY_AFTER);
                match response.status() {
                    StatusCode::CREATED => return Answer::Placed(text),
                    _ if is_final => return Answer::Refused(text),
                    status => format!("{status}: {text}"),
                }
            }
            Err(error) => error.to_string(),
        };
        if Instant::now() > deadline {
            return Answer::Missing(error);
        }
        sleep(backoff.next_delay()).await;
        attempt += 1;
    }
}
