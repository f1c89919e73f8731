//! The API of the payments example, on an interactive transaction: API -> a -> b -> c, over HTTP.
//!
//! `a` debits the payer before its call, `b` records the payment after its call, and `c` records it or
//! refuses. So a refusal or a failure deep in the chain has to undo work above it.

use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::{Json, Router, routing::post};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use unanimo::participant::{JoinError, Reason};
use unanimo::postgres::{Postgres, Sql};
use unanimo::{BoxError, Client, Cluster, Enlistment, JoinLayer, Outcome, Participant, Vote};

/// Also the longest time for which a dead API's transactions keep their locks.
const TIMEOUT: Duration = Duration::from_secs(5);
const LIMIT: i64 = 50_000;

#[derive(Clone, Deserialize, Serialize)]
struct Payment {
    payer: String,
    cents: i64,
    reference: String,
}

/// The next link.
#[derive(Clone)]
struct Next {
    http: reqwest::Client,
    address: String,
}

impl Next {
    fn new(address: &str) -> Result<Self, BoxError> {
        // Another crate of the workspace turns on reqwest's TLS without a provider.
        #[allow(deprecated, reason = "the workspace enables only this provider")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let http = reqwest::Client::builder().no_proxy().build()?;
        let address = address.to_owned();
        Ok(Self { http, address })
    }

    fn request(&self, payment: &Payment) -> reqwest::RequestBuilder {
        self.http.post(format!("http://{}/", self.address)).json(payment)
    }
}

pub(crate) async fn run(cluster: &Cluster, role: &[String]) -> Result<(), BoxError> {
    let role = Vec::from_iter(role.iter().map(String::as_str));
    if let ["api", http, next] = role[..] {
        let router = Router::new().route("/payments", post(pay));
        let router = router.with_state((cluster.client()?, Next::new(next)?));
        return Ok(axum::serve(TcpListener::bind(http).await?, router).await?);
    }
    let [name, http, address, database, ref next @ ..] = role[..] else {
        return Err(format!("unknown role: {role:?}").into());
    };
    let options = cluster.participant(name, address)?;
    let postgres = Postgres::connect(database, &options).await?;
    let server = Participant::spawn(options, postgres.clone()).await?;
    let handler = match (name, next) {
        ("a", [next]) => post(a).with_state((postgres, Next::new(next)?)),
        ("b", [next]) => post(b).with_state((postgres, Next::new(next)?)),
        ("c", []) => post(c).with_state(postgres),
        _ => return Err(format!("unknown role: {role:?}").into()),
    };
    let router = Router::new().route("/", handler);
    let router = router.layer(JoinLayer::new(server.participant()));
    let listener = TcpListener::bind(http).await?;
    tokio::select! {
        served = axum::serve(listener, router) => Ok(served?),
        served = server.wait() => Ok(served?),
    }
}

async fn pay(
    State((client, next)): State<(Client, Next)>,
    headers: HeaderMap,
    Json(payment): Json<Payment>,
) -> (StatusCode, String) {
    let key = headers.get("idempotency-key").and_then(|key| key.to_str().ok());
    let transaction = client.transaction(key.unwrap_or_default()).timeout(TIMEOUT);
    let outcome = transaction.interact(async move |transaction| {
        let reply = transaction.send(next.request(&payment)).await?;
        Ok(Vote::yes(reply.error_for_status()?.json::<i64>().await?))
    });
    let (status, body) = match outcome.await {
        Ok(Outcome::Committed(done)) => {
            let body = done.value().map(|balance: i64| json!({ "balance": balance }));
            (StatusCode::CREATED, body)
        }
        Ok(Outcome::Refused(refused)) => {
            let body = refused.reason().map(|reason: Value| json!({ "refusal": reason }));
            (StatusCode::PAYMENT_REQUIRED, body)
        }
        Ok(Outcome::Failed(failure)) => return (StatusCode::SERVICE_UNAVAILABLE, failure.to_string()),
        Err(error) => return (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    match body {
        Ok(body) => (status, body.to_string()),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

async fn a(
    State((postgres, next)): State<(Postgres, Next)>,
    call: Enlistment,
    Json(payment): Json<Payment>,
) -> Result<Json<i64>, JoinError> {
    let request = next.request(&payment);
    let debited = postgres.join(&call, async move |sql: &mut Sql| {
        let debit = "update accounts set cents = cents - $2 where name = $1 and cents >= $2 returning cents";
        let row = sql.query_opt(debit, &[&payment.payer, &payment.cents]).await?;
        Ok(row.ok_or(Reason::refuse("insufficient_funds"))?.get::<_, i64>(0))
    });
    let balance = debited.await?;
    call.send(request).await?.error_for_status()?;
    Ok(Json(balance))
}

async fn b(
    State((postgres, next)): State<(Postgres, Next)>,
    call: Enlistment,
    Json(payment): Json<Payment>,
) -> Result<(), JoinError> {
    call.send(next.request(&payment)).await?.error_for_status()?;
    let recorded = postgres.join(&call, async move |sql: &mut Sql| record(sql, payment).await);
    recorded.await
}

async fn c(
    State(postgres): State<Postgres>,
    call: Enlistment,
    Json(payment): Json<Payment>,
) -> Result<(), JoinError> {
    let recorded = postgres.join(&call, async move |sql: &mut Sql| {
        if payment.cents > LIMIT {
            return Err(Reason::refuse(json!({ "over_limit": { "limit": LIMIT } })).into());
        }
        record(sql, payment).await
    });
    recorded.await
}

async fn record(sql: &mut Sql, payment: Payment) -> Result<(), BoxError> {
    let insert = "insert into entries values ($1, $2)";
    sql.execute(insert, &[&payment.reference, &payment.cents]).await?;
    Ok(())
}
