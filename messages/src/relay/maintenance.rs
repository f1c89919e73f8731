//! The background work of the active relay: it deletes the unlocked rows of `unanimo_outbox_keys`, and
//! retries a deferred migration until it is applied.
//!
//! Each round opens a connection of its own, so that it delays no message. A failed round is logged, and the
//! next one makes up for it.

use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use unanimo_sql::BoxError;
use unanimo_values::Backoff;
use unanimo_values::error_chain;

/// The first rounds come sooner, because the branches in doubt that defer a migration usually end soon after
/// a start.
const FIRST_INTERVAL: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(60);

/// Maximum rows that one statement deletes. Senders of their keys wait for it.
pub(super) const BATCH: usize = 1000;

/// A database whose outbox is maintained.
pub(super) trait Maintenance: Send + Sync + 'static {
    /// Deletes the unlocked rows of keys, without waiting for the others. Then, if `migrates`, applies the
    /// deferred migrations, and returns the SQL of those that are still missing.
    fn maintain(&self, migrates: bool) -> impl Future<Output = Result<Option<String>, BoxError>> + Send;
}

/// Maintains the outbox until the handle is dropped.
pub(super) fn start(database: impl Maintenance) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        let (mut interval, mut reported) = (Backoff::new(FIRST_INTERVAL, INTERVAL), None);
        let mut is_migrated = false;
        loop {
            sleep(interval.next_delay()).await;
            let outcome = database.maintain(!is_migrated).await;
            let outcome = outcome.map_err(|error| error_chain(&*error));
            is_migrated |= outcome == Ok(None);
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

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    /// Reports whether each round migrates. Its rounds have these outcomes, and later ones succeed.
    struct ScriptedDatabase {
        outcomes: parking_lot::Mutex<std::vec::IntoIter<Result<Option<String>, BoxError>>>,
        rounds: mpsc::UnboundedSender<bool>,
    }

    impl Maintenance for ScriptedDatabase {
        async fn maintain(&self, migrates: bool) -> Result<Option<String>, BoxError> {
            self.rounds.send(migrates)?;
            let mut outcomes = self.outcomes.lock();
            outcomes.next().unwrap_or(Ok(None))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_migration_is_retried_only_until_it_is_applied() {
        let failed = || Err("away".into());
        let outcomes = vec![Ok(Some("alter table".to_owned())), failed(), Ok(None), failed()];
        let (rounds, mut migrates) = mpsc::unbounded_channel();
        let outcomes = outcomes.into_iter().into();
        let _maintenance = start(ScriptedDatabase { outcomes, rounds });
        for expected in [true, true, true, false, false] {
            assert_eq!(migrates.recv().await, Some(expected));
        }
    }
}
