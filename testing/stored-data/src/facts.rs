//! What the service saw while it wrote the data, and has to see again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
pub(crate) struct Facts {
    /// The id of each transaction, by its idempotency key.
    pub(crate) transactions: BTreeMap<String, String>,
    pub(crate) postgres: DatabaseFacts,
    pub(crate) mariadb: DatabaseFacts,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct DatabaseFacts {
    /// The Unix time at which the messages were marked.
    pub(crate) marked_at: u64,
    /// The ids of the messages of the topic `letters` in the outbox, by their payload.
    pub(crate) unsent: BTreeMap<String, String>,
    /// The idempotency key of each saga's failing call, by the saga's id.
    pub(crate) call_keys: BTreeMap<String, String>,
    /// The HTTP responses, by their idempotency key.
    pub(crate) responses: BTreeMap<String, Response>,
}

#[derive(Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) location: String,
    pub(crate) body: String,
}
