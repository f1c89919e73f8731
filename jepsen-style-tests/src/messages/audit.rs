//! Audits the effects of the messages after the last restart.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};
use unanimo_messages::{BoxError, Connection as _, DeadLetterError, DeadLetters, Row};

use super::database::{AnyConnection, AnyConnector};
use super::deliveries::count_repeated;
use super::effects::{Violations, compare, count};
use super::load::count_in_flight;
use super::world::World;

/// Timeout for the arrival of all messages.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(300);
/// The audit starts after this time without a message in transit. Brokers redeliver a killed process's
/// messages after five seconds.
const QUIET: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const IN_OUTBOX: &str = "select count(*) from unanimo_outbox";

/// The remaining messages and transactions. All are zero after a correct run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Leftovers {
    /// Messages in the outbox.
    pub(super) outbox: u64,
    pub(super) dead_letters: u64,
    /// Transactions in doubt.
    pub(super) prepared: u64,
}

/// The result of a run.
#[derive(Debug, Serialize)]
pub(super) struct Audit {
    /// Number of messages that the load generator sent.
    pub(super) messages: u64,
    /// The effects of those messages in all services.
    pub(super) effects: u64,
    #[serde(flatten)]
    pub(super) violations: Violations,
    /// Messages that a broker has delivered more than once, including those that handlers have sent.
    pub(super) delivered_twice: u64,
    /// How often a failed message has blocked its key until a later retry.
    pub(super) set_aside: u64,
    /// One of the errors that blocked a key.
    pub(super) set_aside_for: Option<String>,
    pub(super) left: Leftovers,
}

impl World {
    /// Waits until all messages have arrived, and judges their effects. `confirmed` is the number of commits
    /// that were confirmed to the load generator.
    pub(super) async fn audit(&mut self, confirmed: u64) -> Result<Audit, BoxError> {
        let mut shop = AnyConnection::open(&self.setup.shop.database).await?;
        self.wait_until_quiet(&mut shop).await?;
        let sent = read(&mut shop, "select order_key, number from sent").await?;
        let sent: BTreeMap<String, i64> = sent.into_iter().collect();
        let mut stock = AnyConnection::open(&self.setup.stock.database).await?;
        let (mut effects, mut violations) = (0, Violations::default());
        for of_service in [
            read(
                &mut shop,
                "select order_key, number from shipped order by arrival",
            )
            .await?,
            read(&mut stock, "select order_key, number from taken order by arrival").await?,
            read(&mut shop, "select order_key, number from billed order by arrival").await?,
        ] {
            effects += of_service.len() as u64;
            violations += compare(&sent, &of_service);
        }
        let messages = count(&sent);
        // If more commits were confirmed than there are messages, the database has lost commits.
        violations.lost += confirmed.saturating_sub(messages);
        let errors = shop.query("select error from set_aside", &[]).await?;
        Ok(Audit {
            messages,
            effects,
            violations,
            delivered_twice: count_repeated(&self.setup.folder)?,
            set_aside: errors.len() as u64,
            set_aside_for: errors.first().and_then(|row| row.text(0)),
            left: Leftovers {
                outbox: shop.count(IN_OUTBOX).await?,
                dead_letters: shop.count("select count(*) from unanimo_dead_letters").await?,
                prepared: shop.count_prepared().await?,
            },
        })
    }

    /// Waits until all messages have taken effect. A timeout is not an error, because the audit reports the
    /// missing effects.
    async fn wait_until_quiet(&mut self, shop: &mut AnyConnection) -> Result<(), BoxError> {
        retry_dead_letters(&self.setup.shop.database).await?;
        let deadline = Instant::now() + ARRIVAL_TIMEOUT;
        let mut quiet_since = None;
        while Instant::now() < deadline {
            self.cluster.check()?;
            if !is_quiet(shop).await? {
                quiet_since = None;
            } else if quiet_since.get_or_insert_with(Instant::now).elapsed() >= QUIET {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Whether every order has been billed, and no message or prepared transaction is pending.
async fn is_quiet(shop: &mut AnyConnection) -> Result<bool, BoxError> {
    Ok(count_in_flight(shop).await? == 0
        && shop.count(IN_OUTBOX).await? == 0
        && shop.count("select count(*) from unanimo_blocked_keys").await? == 0
        && shop.count_prepared().await? == 0)
}

/// Retries the dead letters, as an operator does after an outage. The backoff after a seventh failure is
/// seven minutes, so without this retry the audit would count the message and all later messages of its key
/// as lost.
async fn retry_dead_letters(database: &str) -> Result<(), BoxError> {
    let letters = DeadLetters::new(AnyConnector::new(database).await?);
    for letter in letters.list(0, u16::MAX).await? {
        match letters.retry(letter.number).await {
            Err(DeadLetterError::Database(error)) => return Err(error),
            // The consumer may have handled the message meanwhile. The audit reports the remaining dead
            // letters.
            Ok(()) | Err(DeadLetterError::Unknown { .. }) => {}
        }
    }
    Ok(())
}

/// Reads keys and numbers.
async fn read(sql: &mut AnyConnection, query: &'static str) -> Result<Vec<(String, i64)>, BoxError> {
    let rows = sql.query(query, &[]).await?;
    let read = |row: &Row| (row.text(0).unwrap_or_default(), row.integer(1));
    Ok(rows.iter().map(read).collect())
}

#[cfg(test)]
mod tests {
    use tokio::task::spawn_blocking;
    use unanimo_messages::create_consumer_tables;

    use super::super::database::{DatabaseKind, start_database};
    use super::*;

    /// A message whose next attempt is in the year 2255.
    const SET_ASIDE: &str = "
    insert into unanimo_blocked_keys values ('shipping', 'key 7', 7, 'busy', 0, 9000000000000000);
    insert into unanimo_dead_letters (consumer, lane, mark, id, source, topic, message_key, kind, made_at, payload)
        values ('shipping', 'key 7', '1', '1', 'shop', 'orders', '7', 'OrderPlaced', 0, '1');
    ";

    #[tokio::test]
    async fn the_audit_retries_dead_letters_without_waiting_for_their_backoff() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("database");
        let server = spawn_blocking(move || start_database(DatabaseKind::Postgres, &path));
        let (url, _server) = server.await.unwrap().unwrap();
        let mut sql = AnyConnection::open(&url).await.unwrap();
        create_consumer_tables(&mut sql).await.unwrap();
        sql.run_script(SET_ASIDE).await.unwrap();
        retry_dead_letters(&url).await.unwrap();
        let due = "select count(*) from unanimo_blocked_keys where extract(epoch from now()) * 1000000 >= due - 60000000";
        assert_eq!(sql.count(due).await.unwrap(), 1);
    }
}
