//! What the service saw while it wrote the data, and has to see again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Deserialize, Serialize)]
pub(crate) struct Facts {
    /// The id of each transaction, by its idempotency key.
    pub(crate) transactions: BTreeMap<String, String>,
    /// The id of the first attempt under the key `flaky-retried`, which has failed.
    #[serde(default)]
    pub(crate) first_attempt: String,
    /// The interactive transactions with tickets, by their idempotency key.
    #[serde(default)]
    pub(crate) purchases: BTreeMap<String, Purchase>,
    pub(crate) postgres: DatabaseFacts,
    pub(crate) mariadb: DatabaseFacts,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct DatabaseFacts {
    /// The Unix time at which the messages were marked.
    pub(crate) marked_at: u64,
    /// The ids of the messages of the topic `letters` in the outbox, by their payload.
    pub(crate) unsent: BTreeMap<String, String>,
    /// The content type and the headers of these messages, and of the dead letters.
    #[serde(default)]
    pub(crate) headers: Headers,
    /// The idempotency key of each saga's failing call, by the saga's id.
    pub(crate) call_keys: BTreeMap<String, String>,
    /// The HTTP responses, by their idempotency key.
    pub(crate) responses: BTreeMap<String, Response>,
}

#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Headers {
    pub(crate) content_type: Option<String>,
    pub(crate) others: BTreeMap<String, String>,
}

/// What an initiator knows after its calls, and needs for the commit.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Purchase {
    pub(crate) key: String,
    pub(crate) transaction: String,
    pub(crate) context: String,
    pub(crate) calls: Vec<Value>,
}

#[derive(Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) location: String,
    pub(crate) body: String,
}
