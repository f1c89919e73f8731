//! Callers that make payments, and repeat them: after no answer, at the same time, and long after the answer.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::Serialize;
use unanimo_harness::{PATIENCE, retry_until_ok};

use crate::tally::Tally;

const CALLERS: u64 = 8;
pub(crate) const LIMIT: i64 = 50_000;
pub(crate) const INSUFFICIENT_FUNDS: &str = r#"{"refusal":"insufficient_funds"}"#;
pub(crate) const OVER_LIMIT: &str = r#"{"refusal":{"over_limit":{"limit":50000}}}"#;

/// A kind of account: its name, how many there are, and the opening balance of each.
type Accounts = (&'static str, u32, i64);
const HOT: Accounts = ("hot", 2, 1_000_000_000);
const COLD: Accounts = ("cold", 200, 1_000_000_000);
const POOR: Accounts = ("poor", 2, 600);

/// All accounts, with their opening balances.
pub(crate) fn accounts() -> impl Iterator<Item = (String, i64)> {
    let of_kind = |(kind, count, cents): Accounts| (0..count).map(move |n| (format!("{kind}-{n}"), cents));
    [HOT, COLD, POOR].into_iter().flat_map(of_kind)
}

/// The reference is also the key, so that each row in a database names the key that caused it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Payment {
    pub(crate) payer: String,
    payee: &'static str,
    pub(crate) cents: i64,
    pub(crate) reference: String,
}

impl Payment {
    /// Each ten payments in a row have all kinds, so that a short run has them, too.
    fn new(caller: u64, number: u64, random: &mut StdRng) -> Self {
        let ((kind, count, _), least) = match (caller + number) % 10 {
            0 => (HOT, LIMIT + 1),
            1 | 6 => (POOR, 100),
            2 | 5 | 8 => (HOT, 1),
            _ => (COLD, 1),
        };
        Self {
            payer: format!("{kind}-{}", random.random_range(0..count)),
            payee: "shop",
            cents: least + random.random_range(0..300),
            reference: format!("key-{caller}-{number}"),
        }
    }
}

/// The status and the body.
pub(crate) type Answer = (u16, String);

pub(crate) struct Load {
    http: reqwest::Client,
    url: String,
    /// Each key's payment and first final answer.
    answers: Mutex<BTreeMap<String, (Payment, Answer)>>,
    /// Counts the kinds of replies. A first final answer counts as "paid", or as its refusal.
    pub(crate) tally: Tally,
    is_stopped: AtomicBool,
}

impl Load {
    pub(crate) fn new(api: &str) -> Self {
        Self {
            http: http_client(),
            url: format!("http://{api}/payments"),
            answers: Mutex::default(),
            tally: Tally::default(),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Runs until it is stopped, and each key has its answer. Then repeats every payment once more.
    pub(crate) async fn run(&self, seed: u64) {
        join_all((0..CALLERS).map(|caller| self.call(caller, seed))).await;
        let repeat = |(payment, _): (Payment, Answer)| async move { self.pay(&payment).await };
        let all = stream::iter(self.answers());
        all.for_each_concurrent(CALLERS as usize, repeat).await;
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(crate) fn answers(&self) -> Vec<(Payment, Answer)> {
        self.answers.lock().unwrap().values().cloned().collect()
    }

    async fn call(&self, caller: u64, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed.wrapping_add(caller));
        let mut made = Vec::new();
        while !self.is_stopped.load(Ordering::Relaxed) {
            let payment = Payment::new(caller, made.len() as u64, &mut random);
            let copies = if random.random_bool(0.2) { 2 } else { 1 };
            join_all((0..copies).map(|_| self.pay(&payment))).await;
            made.push(payment);
            self.pay(made.choose(&mut random).unwrap()).await;
        }
    }

    /// Pays, and compares the answer with the key's first one.
    async fn pay(&self, payment: &Payment) {
        let (key, answer) = (&payment.reference, self.post(payment).await);
        let mut answers = self.answers.lock().unwrap();
        if let Some((_, first)) = answers.get(key) {
            assert_eq!(&answer, first, "a retry of {payment:?} got another answer");
            return self.tally.add("same answer");
        }
        match &answer {
            (201, _) => self.tally.add("paid"),
            (402, refusal) => self.tally.add(refusal),
            _ => panic!("{payment:?} got {answer:?}"),
        }
        answers.insert(key.clone(), (payment.clone(), answer));
    }

    pub(crate) async fn post(&self, payment: &Payment) -> Answer {
        let request = self.http.post(&self.url).json(payment);
        self.send(request.header("idempotency-key", &payment.reference))
            .await
    }

    pub(crate) async fn look_up(&self, key: &str) -> Answer {
        self.send(self.http.get(format!("{}/{key}", self.url))).await
    }

    /// Repeats a request after 503 or no reply.
    async fn send(&self, request: reqwest::RequestBuilder) -> Answer {
        let exchange = async || {
            let reply = request.try_clone().unwrap().send().await?;
            reqwest::Result::Ok((reply.status().as_u16(), reply.text().await?))
        };
        let attempt = async || match exchange().await {
            Ok((503, text)) => {
                self.tally.add("503");
                Err(text)
            }
            Ok(answer) => Ok(answer),
            Err(error) => {
                self.tally.add(if error.is_connect() {
                    "no connection"
                } else {
                    "no reply"
                });
                Err(error.to_string())
            }
        };
        retry_until_ok("a final answer", attempt).await
    }
}

pub(crate) fn http_client() -> reqwest::Client {
    // Another crate of the workspace turns on reqwest's TLS without a provider.
    #[allow(deprecated, reason = "the workspace enables only this provider")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = reqwest::Client::builder().no_proxy().timeout(PATIENCE);
    builder.build().unwrap()
}
