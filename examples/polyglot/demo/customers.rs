//! Simulates customers. Each places one order after the other, and repeats it until it has a final answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::StatusCode;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use unanimo::BoxError;
use unanimo_harness::PATIENCE;

const CUSTOMERS: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Whether each order is committed, by its number. `None` stands for no final answer.
pub(crate) type Answers = BTreeMap<i64, Option<bool>>;

/// The customers' tasks. Dropping the value ends them.
pub(crate) struct Customers {
    orders: Arc<Orders>,
    tasks: JoinSet<()>,
}

struct Orders {
    http: reqwest::Client,
    url: String,
    answers: Mutex<Answers>,
    last_failure: Mutex<String>,
    is_closing: AtomicBool,
}

impl Customers {
    /// Begins to post orders below this URL.
    pub(crate) fn start(url: String) -> Result<Self, BoxError> {
        // Another crate of the workspace turns on reqwest's TLS without a provider.
        #[allow(deprecated, reason = "the workspace enables only this provider")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let orders = Arc::new(Orders {
            http: reqwest::Client::builder().no_proxy().timeout(PATIENCE).build()?,
            url,
            answers: Mutex::default(),
            last_failure: Mutex::default(),
            is_closing: AtomicBool::new(false),
        });
        let tasks = (0..CUSTOMERS)
            .map(|_| Arc::clone(&orders).place_until_closing())
            .collect();
        Ok(Self { orders, tasks })
    }

    /// The number of orders that have begun.
    pub(crate) fn orders(&self) -> usize {
        self.orders.answers.lock().len()
    }

    /// The shop's last reply that was no final answer.
    pub(crate) fn last_failure(&self) -> String {
        self.orders.last_failure.lock().clone()
    }

    /// Begins no further order, and waits for the open ones.
    pub(crate) async fn finish(self) -> Answers {
        self.orders.is_closing.store(true, Ordering::Relaxed);
        // The audit counts the orders that stay without an answer.
        let _ = timeout(PATIENCE, self.tasks.join_all()).await;
        self.orders.answers.lock().clone()
    }
}

impl Orders {
    async fn place_until_closing(self: Arc<Self>) {
        while !self.is_closing.load(Ordering::Relaxed) {
            let order = self.begin();
            let is_committed = self.place(order).await;
            self.answers.lock().insert(order, Some(is_committed));
        }
    }

    fn begin(&self) -> i64 {
        let mut answers = self.answers.lock();
        let order = answers.len() as i64 + 1;
        answers.insert(order, None);
        order
    }

    async fn place(&self, order: i64) -> bool {
        loop {
            if let Ok(reply) = self.http.post(format!("{}/{order}", self.url)).send().await {
                let failure = match reply.status() {
                    StatusCode::OK => return true,
                    StatusCode::CONFLICT => return false,
                    _ => reply.text().await.unwrap_or_default(),
                };
                *self.last_failure.lock() = failure;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
