//! What the relay needs of the database with the outbox, and what PostgreSQL and MariaDB have in common.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use unanimo_sql::BoxError;

use crate::cloud_events::PACKED_HEADERS;
use crate::relay::queues::{OutboxRow, Refusal};

/// The error that makes a relay disconnect from a demoted primary.
pub(crate) const READ_ONLY: &str = "the server has become read-only, as after a switchover";

/// The address of an outbox.
pub(crate) trait OutboxDatabase: Send + Sync + 'static {
    type Store: Store;

    /// Connects, and waits until no other relay is active. While it waits, it sets `answered_at` after each
    /// answer.
    fn open(
        &self,
        answered_at: &watch::Sender<Instant>,
    ) -> impl Future<Output = Result<Self::Store, BoxError>> + Send;
}

/// The outbox, owned by one relay. After an error it is opened again.
pub(crate) trait Store: Send {
    /// Reads messages whose commits are durable. Successive reads return the messages of a key in the order
    /// of their commits, and each message once, until [`rewind`](Self::rewind). Messages of the topics
    /// `except` and of stopped keys are left out.
    fn read(
        &mut self,
        except: &[String],
        limit: usize,
    ) -> impl Future<Output = Result<Page, BoxError>> + Send;

    /// The polling interval while [`committed`](Self::committed) reports new messages without delay;
    /// otherwise `None`.
    fn log_pause(&self) -> Option<Duration> {
        None
    }

    /// Waits until there may be unread messages.
    fn committed(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }

    /// Starts again at the first message.
    fn rewind(&mut self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Deletes confirmed messages.
    fn delete(&mut self, positions: &[i64]) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Stores these refusals, which stops their keys.
    fn stop(&mut self, refusals: &[Refusal]) -> impl Future<Output = Result<(), BoxError>> + Send;

    fn count_stopped(&mut self) -> impl Future<Output = Result<u64, BoxError>> + Send;
}

/// The result of a read.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) rows: Vec<OutboxRow>,
    /// Whether there may be more to read.
    pub(crate) has_more: bool,
}

/// Follows a table of messages in a query, and adds the two columns if it lacks them. Their migration may be
/// deferred, and another process may apply it between any two reads.
pub(super) const HEADER_COLUMNS: &str =
    "natural left join (select null as content_type, null as headers) absent";

/// Reads the column `headers`. Another program may have written something else than a JSON object of texts.
/// That is sent as one header, so that it is not lost, and stops no other key.
pub(super) fn parse_headers(column: Option<String>) -> BTreeMap<String, String> {
    let parse = |text: String| {
        serde_json::from_str(&text).unwrap_or_else(|_| [(PACKED_HEADERS.to_owned(), text)].into())
    };
    column.map(parse).unwrap_or_default()
}
