//! Lists, retries and discards refused messages, for operators.

use std::collections::HashMap;
use std::time::SystemTime;

use unanimo_sql::BoxError;

use crate::message::Message;
#[cfg(feature = "mariadb")]
use crate::relay::mariadb::{MariaDbDatabase, MariaDbOutbox};
use crate::relay::options::{RelayError, RelayOptions};
#[cfg(feature = "postgres")]
use crate::relay::postgres::{PostgresDatabase, PostgresOutbox};

/// The messages of an outbox that the broker has refused, for operators. Works with or without a running
/// relay.
///
/// On MariaDB all calls fail after one was cancelled or has timed out: drop this value, which releases its
/// row locks, and connect again.
pub struct Refusals {
    outbox: OutboxConnection,
    /// Stays set if a call of `discard` fails or is cancelled, so that the next call rolls its transaction
    /// back.
    is_in_transaction: bool,
}

/// A connection to the database of an outbox.
enum OutboxConnection {
    #[cfg(feature = "mariadb")]
    MariaDb(Box<MariaDbOutbox>),
    #[cfg(feature = "postgres")]
    Postgres(Box<PostgresOutbox>),
}

impl Refusals {
    /// Connects to the database of these options.
    ///
    /// # Errors
    ///
    /// As [`Relay::start`](crate::Relay::start).
    pub async fn connect(options: &RelayOptions) -> Result<Self, RelayError> {
        let outbox = match options.is_mariadb() {
            #[cfg(feature = "mariadb")]
            true => {
                let connected = MariaDbDatabase::new(options).await?.connect().await;
                OutboxConnection::MariaDb(Box::new(connected.map_err(RelayError::Database)?))
            }
            #[cfg(feature = "postgres")]
            false => {
                let connected = PostgresDatabase::new(options).await?.connect().await;
                OutboxConnection::Postgres(Box::new(connected.map_err(RelayError::Database)?))
            }
            #[cfg(not(all(feature = "mariadb", feature = "postgres")))]
            _ => return Err(options.not_compiled()),
        };
        Ok(Self {
            outbox,
            is_in_transaction: false,
        })
    }

    /// The refused messages: at most `limit`, with numbers above `after`, in order.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn list(&mut self, after: i64, limit: u16) -> Result<Vec<RefusedMessage>, BoxError> {
        self.roll_back_unfinished().await?;
        let limit = limit.into();
        match &mut self.outbox {
            #[cfg(feature = "mariadb")]
            OutboxConnection::MariaDb(outbox) => outbox.refused(after, limit).await,
            #[cfg(feature = "postgres")]
            OutboxConnection::Postgres(outbox) => outbox.refused(after, limit).await,
        }
    }

    /// Finds the refused message with this number.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn find(&mut self, number: i64) -> Result<Option<RefusedMessage>, BoxError> {
        let next = self.list(number.saturating_sub(1), 1).await?.pop();
        Ok(next.filter(|message| message.number == number))
    }

    /// The number of messages that wait behind a refused one. The query scans the whole outbox.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn count_behind(&mut self, number: i64) -> Result<u64, BoxError> {
        self.roll_back_unfinished().await?;
        let count = format!(
            "select count(*) from unanimo_outbox one join unanimo_outbox_refused refused \
             on refused.aggregatetype = one.aggregatetype and refused.aggregateid = one.aggregateid \
             where refused.position = {number} and one.position > {number}"
        );
        let count: i64 = match &mut self.outbox {
            #[cfg(feature = "mariadb")]
            OutboxConnection::MariaDb(outbox) => outbox.value(&count).await?,
            #[cfg(feature = "postgres")]
            OutboxConnection::Postgres(outbox) => outbox.value(&count).await?,
        };
        Ok(count.unsigned_abs())
    }

    /// As [`count_behind`](Self::count_behind), for all refused messages, by their number. Counts of zero are
    /// left out.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn count_behind_each(&mut self) -> Result<HashMap<i64, u64>, BoxError> {
        self.roll_back_unfinished().await?;
        let counts: Vec<(i64, i64)> = match &mut self.outbox {
            #[cfg(feature = "mariadb")]
            OutboxConnection::MariaDb(outbox) => outbox.rows(MARIADB_COUNT_BEHIND_EACH).await?,
            #[cfg(feature = "postgres")]
            OutboxConnection::Postgres(outbox) => {
                let rows = outbox.query(POSTGRES_COUNT_BEHIND_EACH, &[]).await?;
                let counts = rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?)));
                counts.collect::<Result<_, BoxError>>()?
            }
        };
        let count = |(number, count): (i64, i64)| (number, count.unsigned_abs());
        Ok(counts.into_iter().map(count).collect())
    }

    /// Lets the relay send a refused message again, and then those behind it. False if there is no such
    /// message.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn retry(&mut self, number: i64) -> Result<bool, BoxError> {
        self.roll_back_unfinished().await?;
        Ok(self.change(&release(number)).await? > 0)
    }

    /// Lets the relay send all refused messages again. Returns their count.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn retry_all(&mut self) -> Result<u64, BoxError> {
        self.roll_back_unfinished().await?;
        self.change(RELEASE).await
    }

    /// Deletes a refused message, and lets the relay send those behind it. False if there is no such message.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn discard(&mut self, number: i64) -> Result<bool, BoxError> {
        self.roll_back_unfinished().await?;
        self.is_in_transaction = true;
        let discarded = self.release_without(number).await;
        match discarded {
            Ok(_) => self.is_in_transaction = false,
            // Ignores an error of the rollback, because the original error names the cause.
            Err(_) => drop(self.roll_back_unfinished().await),
        }
        discarded
    }

    async fn release_without(&mut self, number: i64) -> Result<bool, BoxError> {
        self.change("begin").await?;
        let is_refused = self.change(&release(number)).await? > 0;
        if is_refused {
            let delete = format!("delete from unanimo_outbox where position = {number}");
            self.change(&delete).await?;
        }
        self.change("commit").await?;
        Ok(is_refused)
    }

    async fn roll_back_unfinished(&mut self) -> Result<(), BoxError> {
        if self.is_in_transaction {
            self.change("rollback").await?;
            self.is_in_transaction = false;
        }
        Ok(())
    }

    async fn change(&mut self, statement: &str) -> Result<u64, BoxError> {
        match &mut self.outbox {
            #[cfg(feature = "mariadb")]
            OutboxConnection::MariaDb(outbox) => outbox.change(statement).await,
            #[cfg(feature = "postgres")]
            OutboxConnection::Postgres(outbox) => outbox.change(statement).await,
        }
    }
}

/// The relay looks for released keys when it reads the outbox, on MariaDB once a second.
const RELEASE: &str = "update unanimo_outbox_refused set is_released = true where not is_released";

fn release(number: i64) -> String {
    format!("{RELEASE} and position = {number}")
}

#[cfg(feature = "postgres")]
const POSTGRES_COUNT_BEHIND_EACH: &str = "select refused.position, count(*) from unanimo_outbox one join unanimo_outbox_refused refused \
     on refused.aggregatetype = one.aggregatetype and refused.aggregateid = one.aggregateid \
     where not refused.is_released and one.position > refused.position group by refused.position";

/// Forces the order of the join: with outdated statistics the server would scan the outbox once for each
/// stopped key.
#[cfg(feature = "mariadb")]
const MARIADB_COUNT_BEHIND_EACH: &str = "select refused.position, count(*) from unanimo_outbox one \
     straight_join unanimo_outbox_refused refused force index (primary) \
     on refused.aggregatetype = one.aggregatetype and refused.aggregateid = one.aggregateid \
     where not refused.is_released and one.position > refused.position group by refused.position";

/// A message that the broker has refused permanently. Later messages of its key wait behind it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedMessage {
    /// Identifies the message for operators.
    pub number: i64,
    /// The message that the relay tried to publish.
    pub message: Message,
    /// The broker's reason.
    pub reason: String,
    /// When it was refused.
    pub since: SystemTime,
}
