//! Finds the transactions and sessions that block operations, for operators and to find deadlocks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use tokio::time::sleep;
use unanimo_participant::database::{LockSnapshot, WaitsByTransaction};
use unanimo_participant::{LockHolder, ResourceError, TransactionId};

use super::database::Database;
use crate::connections::failure::{Failure, with_timeout};
use crate::flavor::Flavor;

/// Both select the ids of a waiting connection and of the one that blocks it. That id is 0 for a prepared
/// branch without a connection.
const ON_MARIADB: &str = "select waiter.trx_mysql_thread_id, holder.trx_mysql_thread_id from information_schema.innodb_lock_waits \
     join information_schema.innodb_trx waiter on waiter.trx_id = requesting_trx_id \
     join information_schema.innodb_trx holder on holder.trx_id = blocking_trx_id";
/// MySQL names the thread that has created a lock, which may have detached its branch and begun another. So
/// this asks for the holder's connection by its transaction.
const ON_MYSQL: &str = "select waiter.trx_mysql_thread_id, holder.trx_mysql_thread_id from performance_schema.data_lock_waits \
     join information_schema.innodb_trx waiter on waiter.trx_id = requesting_engine_transaction_id \
     join information_schema.innodb_trx holder on holder.trx_id = blocking_engine_transaction_id";

/// InnoDB refreshes `innodb_trx` only if nobody has read it for 100 ms. So all participants read it when their
/// clocks show a multiple of this period.
const PERIOD_MS: u32 = 125;

#[derive(Default)]
pub(crate) struct LockHolders {
    snapshot: LockSnapshot,
    has_warned: AtomicBool,
}

impl LockHolders {
    /// The holders of the locks for which the running call of a branch waits.
    pub(crate) async fn of(
        &self,
        database: &Database,
        transaction: TransactionId,
    ) -> Result<Vec<LockHolder>, ResourceError> {
        self.snapshot.holders(transaction, self.query(database)).await
    }

    async fn query(&self, database: &Database) -> Result<WaitsByTransaction, ResourceError> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        sleep(Duration::from_millis(
            (PERIOD_MS - now.subsec_millis() % PERIOD_MS).into(),
        ))
        .await;
        let query = match database.names().flavor {
            Flavor::MariaDb => ON_MARIADB,
            Flavor::MySql => ON_MYSQL,
        };
        let session = database.begin_finishing("do 0").await?;
        let rows = match with_timeout(session.rows::<(u32, u32)>(query)).await? {
            Ok(rows) => rows,
            Err(failure) => {
                self.warn_once(failure)?;
                Vec::new()
            }
        };
        session.end();
        let mut waits = WaitsByTransaction::new();
        for (waiter, holder) in rows {
            let Some(waiter) = database.branches().working_on(waiter) else {
                continue;
            };
            // The rows may be old, and connections are reused, so waits between running calls could form a false
            // cycle. InnoDB ends a real one by itself.
            waits
                .entry(waiter)
                .or_default()
                .push(match database.branches().resting_on(holder) {
                    Some(holder) => LockHolder::Transaction(holder),
                    None if holder == 0 => LockHolder::Other("a prepared XA transaction".to_owned()),
                    None => LockHolder::Other(format!("connection {holder} of the database server")),
                });
        }
        Ok(waits)
    }

    fn warn_once(&self, failure: Failure) -> Result<(), ResourceError> {
        let error = failure.into_reason()?;
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                %error,
                "cannot see who holds locks, so only the lock timeout ends deadlocks between interactive transactions: grant PROCESS, \
                 and on MySQL also SELECT on performance_schema.data_lock_waits"
            );
        }
        Ok(())
    }
}
