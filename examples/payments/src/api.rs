//! The HTTP API. It stores nothing, because the cluster remembers the outcome of each key.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use unanimo::client::CallError;
use unanimo::client::ErrorReason::{Malformed, RequestMismatch};
use unanimo::{BoxError, Client, Cluster, KeyStatus, Outcome, SubmitError};

use crate::{Payment, Refusal};

const TIMEOUT: Duration = Duration::from_secs(5);

type Reply = (StatusCode, Json<Value>);

/// Serves the API at this address.
pub async fn serve(cluster: &Cluster, address: &str) -> Result<(), BoxError> {
    let router = Router::new()
        .route("/payments", post(pay))
        .route("/payments/{key}", get(look_up))
        .with_state(cluster.client()?);
    Ok(axum::serve(tokio::net::TcpListener::bind(address).await?, router).await?)
}

async fn pay(State(client): State<Client>, headers: HeaderMap, Json(payment): Json<Payment>) -> Reply {
    let Some(Ok(key)) = headers.get("idempotency-key").map(|key| key.to_str()) else {
        return error(StatusCode::BAD_REQUEST, "send the header Idempotency-Key");
    };
    let transaction = client
        .transaction(key)
        .call("wallet", "debit", &payment)
        .call("ledger", "credit", &payment);
    match transaction.timeout(TIMEOUT).run().await {
        Ok(outcome) => answer(outcome).unwrap_or_else(unavailable),
        Err(SubmitError::Refused { reason, message }) => match reason {
            Malformed => error(StatusCode::BAD_REQUEST, message),
            // The key's first payment may have moved money, so the reply must not claim that nothing has.
            RequestMismatch => error(StatusCode::UNPROCESSABLE_ENTITY, "the key has another payment"),
            _ => unavailable(message),
        },
        Err(unknown) => unavailable(unknown),
    }
}

async fn look_up(State(client): State<Client>, Path(key): Path<String>) -> Reply {
    match client.look_up(key, TIMEOUT).await {
        Ok(KeyStatus::Decided(outcome)) => answer(outcome).unwrap_or_else(unavailable),
        Ok(KeyStatus::Undecided(_)) => unavailable("the payment may still commit"),
        Ok(KeyStatus::Unused) => error(StatusCode::NOT_FOUND, "no payment has this key so far"),
        Err(CallError::Refused { message, .. }) => error(StatusCode::BAD_REQUEST, message),
        Err(unknown) => unavailable(unknown),
    }
}

/// Depends on the outcome alone, so every retry gets the same bytes.
fn answer(outcome: Outcome) -> Result<Reply, BoxError> {
    Ok(match outcome {
        Outcome::Committed(done) => {
            let balance: i64 = done.result("wallet")?;
            (StatusCode::CREATED, Json(json!({ "balance": balance })))
        }
        Outcome::Refused(refused) => {
            let refusal: Refusal = refused.reason()?;
            (StatusCode::PAYMENT_REQUIRED, Json(json!({ "refusal": refusal })))
        }
        Outcome::Failed(failure) => unavailable(failure),
    })
}

/// No final answer: the caller repeats its request, with the same key.
fn unavailable(cause: impl ToString) -> Reply {
    error(StatusCode::SERVICE_UNAVAILABLE, cause)
}

fn error(status: StatusCode, cause: impl ToString) -> Reply {
    (status, Json(json!({ "error": cause.to_string() })))
}
