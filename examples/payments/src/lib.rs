//! A payments service. Read `api.rs` first, and then `services.rs`.

pub mod api;
pub mod services;

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use unanimo::{BoxError, Cluster};

/// The body of a request, the argument of both operations, and the payload of the event.
#[derive(Deserialize, Serialize)]
struct Payment {
    payer: String,
    payee: String,
    cents: NonZeroU32,
    reference: String,
}

/// Why a service says no. A refusal is final for its key.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Refusal {
    InsufficientFunds,
    OverLimit { limit: u32 },
}

/// Runs one role until it fails. Each may be killed at any moment.
pub async fn run(cluster: &Cluster, arguments: &[String]) -> Result<(), BoxError> {
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["api", address] => api::serve(cluster, address).await,
        ["wallet", address, database, redis] => services::wallet(cluster, address, database, redis).await,
        ["ledger", address, database, folder] => services::ledger(cluster, address, database, folder).await,
        ["receipts", database, redis] => services::receipts(database, redis).await,
        _ => Err("expected api, wallet, ledger or receipts, with the arguments in README.md".into()),
    }
}
