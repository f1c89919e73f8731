//! Audits the effects of the messages after the last restart.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};
use unanimo_messages::{BoxError, DeadLetterError, DeadLetters, PostgresConnection, PostgresConnector};
use unanimo_postgres::tokio_postgres::Row;

use super::deliveries::count_repeated;
use super::effects::{Violations, compare, count};
use super::servers::connect;
use super::world::World;

/// Timeout for the arrival of all messages.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(300);
/// The audit starts after this time without a message in transit. Brokers redeliver a killed process's messages after five seconds.
const QUIET: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// True if every order has been billed (its last effect), and no message or prepared transaction is pending.
const IS_QUIET: &str = "select (select sum(number) from sent) = (select count(*) from (select distinct key, number from billed) effect) \
     and not exists (select from unanimo_outbox) and not exists (select from unanimo_blocked_keys) \
     and not exists (select from pg_prepared_xacts)";

const LEFT: &str = "select (select count(*) from unanimo_outbox), (select count(*) from unanimo_dead_letters), \
     (select count(*) from pg_prepared_xacts)";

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
    /// Waits until all messages have arrived, and judges their effects. `confirmed` is the number of commits that were confirmed to the
    /// load generator.
    pub(super) async fn audit(&mut self, confirmed: u64) -> Result<Audit, BoxError> {
        let shop = connect(&self.setup.shop.database).await?;
        self.wait_until_quiet(&shop).await?;
        let sent = read(&shop, "select key, number from sent").await?;
        let sent: BTreeMap<String, i64> = sent.into_iter().collect();
        let stock = connect(&self.setup.stock.database).await?;
        let (mut effects, mut violations) = (0, Violations::default());
        for (service, query) in [
            (&shop, "select key, number from shipped order by arrival"),
            (&stock, "select key, number from taken order by arrival"),
            (&shop, "select key, number from billed order by arrival"),
        ] {
            let of_service = read(service, query).await?;
            effects += of_service.len() as u64;
            violations += compare(&sent, &of_service);
        }
        let messages = count(&sent);
        // If more commits were confirmed than there are messages, the database has lost commits.
        violations.lost += confirmed.saturating_sub(messages);
        let counts = shop.query_one(LEFT, &[]).await?;
        let left = |column: usize| counts.try_get(column).map(i64::unsigned_abs);
        let set_aside = "select count(*), max(error) from set_aside";
        let set_aside = shop.query_one(set_aside, &[]).await?;
        Ok(Audit {
            messages,
            effects,
            violations,
            delivered_twice: count_repeated(&self.setup.folder)?,
            set_aside: set_aside.try_get::<_, i64>(0)?.unsigned_abs(),
            set_aside_for: set_aside.try_get(1)?,
            left: Leftovers {
                outbox: left(0)?,
                dead_letters: left(1)?,
                prepared: left(2)?,
            },
        })
    }

    /// Waits until all messages have taken effect. A timeout is not an error, because the audit reports the missing effects.
    async fn wait_until_quiet(&mut self, shop: &PostgresConnection) -> Result<(), BoxError> {
        retry_dead_letters(&self.setup.shop.database).await?;
        let deadline = Instant::now() + ARRIVAL_TIMEOUT;
        let mut quiet_since = None;
        while Instant::now() < deadline {
            self.check()?;
            let is_quiet: bool = shop.query_one(IS_QUIET, &[]).await?.try_get(0)?;
            if !is_quiet {
                quiet_since = None;
            } else if quiet_since.get_or_insert_with(Instant::now).elapsed() >= QUIET {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Retries the dead letters, as an operator does after an outage. The backoff after a seventh failure is seven minutes, so without this
/// retry the audit would count the message and all later messages of its key as lost.
async fn retry_dead_letters(database: &str) -> Result<(), BoxError> {
    let letters = DeadLetters::new(PostgresConnector::new(database, None).await?);
    for letter in letters.list(0, u16::MAX).await? {
        match letters.retry(letter.number).await {
            Err(DeadLetterError::Database(error)) => return Err(error),
            // The consumer may have handled the message meanwhile. The audit reports the remaining dead letters.
            Ok(()) | Err(DeadLetterError::Unknown { .. }) => {}
        }
    }
    Ok(())
}

/// Reads keys and numbers.
async fn read(sql: &PostgresConnection, query: &str) -> Result<Vec<(String, i64)>, BoxError> {
    let rows = sql.query(query, &[]).await?;
    let read = |row: &Row| Ok::<_, BoxError>((row.try_get(0)?, row.try_get(1)?));
    rows.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use tokio::task::spawn_blocking;
    use unanimo_messages::create_consumer_tables;

    use super::super::servers::start_postgres;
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
        let server = spawn_blocking(move || start_postgres(&path));
        let server = server.await.unwrap().unwrap();
        let url = server.url("postgres");
        let mut sql = connect(&url).await.unwrap();
        create_consumer_tables(&mut sql).await.unwrap();
        sql.batch_execute(SET_ASIDE).await.unwrap();
        retry_dead_letters(&url).await.unwrap();
        let due = "select extract(epoch from now()) * 1000000 >= due - 60000000 from unanimo_blocked_keys";
        let row = sql.query_one(due, &[]).await.unwrap();
        assert!(row.get::<_, bool>(0));
    }
}
