//! The background work of the active relay: it deletes the unlocked rows of `unanimo_outbox_keys`, and
//! retries a deferred migration.
//!
//! Each round opens a connection of its own, so that it delays no message. A failed round is logged, and the
//! next one makes up for it.

use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use unanimo_core::error_chain;
use unanimo_core::participant::Backoff;
use unanimo_sql::BoxError;

/// The first rounds come sooner, because the branches in doubt that defer a migration usually end soon after
/// a start.
const FIRST_INTERVAL: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(60);

/// Maximum rows that one statement deletes. Senders of their keys wait for it.
pub(super) const BATCH: usize = 1000;

/// A database whose outbox is maintained.
pub(super) trait Maintenance: Send + Sync + 'static {
    /// Deletes the unlocked rows of keys, without waiting for the others. Then applies the deferred
    /// migrations, and returns the SQL of those that are still missing.
    fn maintain(&self) -> impl Future<Output = Result<Option<String>, BoxError>> + Send;
}

/// Maintains the outbox until the handle is dropped.
pub(super) fn start(database: impl Maintenance) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        let (mut interval, mut reported) = (Backoff::new(FIRST_INTERVAL, INTERVAL), None);
        loop {
            sleep(interval.next_delay()).await;
            let outcome = database.maintain().await.map_err(|error| error_chain(&*error));
            match &outcome {
                _ if reported.as_ref() == Some(&outcome) => {}
                Ok(None) => {}
                Ok(Some(sql)) => tracing::warn!(
                    sql = %sql.replace('\n', " "),
                    "migration of the outbox deferred, so events with headers cannot be sent yet; retrying until no transaction uses the \
                     table. If the relay's role may not alter the table, run the SQL as its owner"
                ),
                Err(error) => tracing::warn!(%error, "cleanup of unanimo_outbox_keys failed; retrying"),
            }
            reported = Some(outcome);
        }
    }))
}
