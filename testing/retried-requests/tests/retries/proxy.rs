//! An HTTP proxy that repeats some calls.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::net::TcpListener;

use crate::load::http_client;
use crate::tally::Tally;

/// The ways to repeat a call. Each counts only if the service has answered both copies.
pub(crate) const REPETITIONS: [&str; 3] = [AT_ONCE, RETRY, LATE];
/// Two copies race, and the caller gets the reply of either.
const AT_ONCE: &str = "at once";
/// A copy follows the reply, and the caller gets the copy's reply.
const RETRY: &str = "retry";
/// A copy arrives during the transaction's commit, or long after it.
const LATE: &str = "late";

type Reply = (StatusCode, HeaderMap, Bytes);

pub(crate) struct RepeatingProxy {
    pub(crate) address: String,
    pub(crate) tally: Tally,
    http: reqwest::Client,
    url: String,
    random: Mutex<StdRng>,
}

impl RepeatingProxy {
    pub(crate) async fn start(service: &str, seed: u64) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Arc::new(Self {
            address: listener.local_addr().unwrap().to_string(),
            tally: Tally::default(),
            http: http_client(),
            url: format!("http://{service}/"),
            random: Mutex::new(StdRng::seed_from_u64(seed)),
        });
        let router = Router::new().fallback(forward).with_state(Arc::clone(&proxy));
        tokio::spawn(axum::serve(listener, router).into_future());
        proxy
    }

    async fn send(&self, headers: &HeaderMap, body: &Bytes) -> Option<Reply> {
        let request = self.http.post(&self.url).headers(headers.clone());
        let reply = request.body(body.clone()).send().await.ok()?;
        Some((reply.status(), reply.headers().clone(), reply.bytes().await.ok()?))
    }

    fn count(&self, repetition: &str, first: Option<&Reply>, copy: Option<&Reply>) {
        if first.is_some() && copy.is_some() {
            self.tally.add(repetition);
        }
    }
}

async fn forward(
    State(proxy): State<Arc<RepeatingProxy>>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Reply, StatusCode> {
    let (choice, delay) = {
        let mut random = proxy.random.lock().unwrap();
        (random.random_range(0..100), 2_u64.pow(random.random_range(0..12)))
    };
    let send = || proxy.send(&headers, &body);
    let reply = match choice {
        0..6 => {
            let (first, copy) = tokio::join!(send(), send());
            proxy.count(AT_ONCE, first.as_ref(), copy.as_ref());
            if choice < 3 { first } else { copy }
        }
        6..12 => {
            let (first, copy) = (send().await, send().await);
            proxy.count(RETRY, first.as_ref(), copy.as_ref());
            copy
        }
        12..22 => {
            let reply = send().await;
            let first = reply.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(delay)).await;
                let copy = proxy.send(&headers, &body).await;
                proxy.count(LATE, first.as_ref(), copy.as_ref());
            });
            reply
        }
        _ => send().await,
    };
    reply.ok_or(StatusCode::BAD_GATEWAY)
}
