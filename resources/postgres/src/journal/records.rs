//! Group commit of the records of promises. Several records share a transaction, because each transaction
//! locks the participant's row.
//!
//! A batch lingers for the records of running branches. On a hot row these branches wait for the locks of the
//! batch itself, so lingering backs off while batches stay small.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use unanimo_core::participant::Watermark;
use unanimo_core::table::Witness;
use unanimo_core::{BatchBackoff, Generation, Position, Reason};
use unanimo_participant::{Bytes, ResourceError, TransactionId};
use unanimo_sql::postgres::error_codes::has_code;

use super::tables;
use crate::server::Server;

/// Maximum records in a batch.
const MAX_BATCH: usize = 256;

/// Linger: how long a batch waits for the next record. A batch costs the server little more than a single
/// record. The actual time is up to three milliseconds, because tokio's timers have a resolution of one
/// millisecond.
const LINGER: Duration = Duration::from_millis(2);

/// Maximum wait of a batch whose records keep arriving, as they do on a busy server. Branches hold their row
/// locks meanwhile.
const MAX_LINGER: Duration = Duration::from_millis(8);

/// A record lingers only if at least this many other branches have a running call and no record (like
/// PostgreSQL's `commit_siblings`). With fewer, the wait would cost more than the batch saves.
const LINGER_MIN_SIBLINGS: usize = 5;

/// A linger that ends with fewer records counts as a failure for the backoff.
const MIN_USEFUL_BATCH: usize = 4;

#[derive(Default)]
pub(super) struct Records {
    queue: Mutex<Vec<QueuedRecord>>,
    backoff: Mutex<BatchBackoff>,
    /// Ends the linger of the next batch.
    complete: Notify,
    /// Held by the call that writes the next batch.
    writing: tokio::sync::Mutex<()>,
}

struct QueuedRecord {
    transaction: TransactionId,
    record: Bytes,
    /// The `application_name` of the session that has the work.
    application: String,
    written: oneshot::Sender<RecordResult>,
    since: Instant,
    /// The number of further records to linger for: one for each branch that had no record when this one was
    /// queued. None if this record does not linger.
    awaited: Option<usize>,
}

/// The result of writing a record.
#[derive(Clone, Debug)]
pub(crate) enum RecordResult {
    At(Witness),
    /// The record was written at this position, and has replaced an earlier record of the transaction.
    Replaced(Witness),
    /// The transaction has a record, which stays, because this work has lost the branch's lock.
    Superseded,
    /// The record's transaction is closed: its id is below the watermark.
    Closed,
    /// The server has restarted, and the cluster has not confirmed its data yet.
    Unconfirmed,
    /// The write of the batch failed, or was interrupted.
    Failed(String),
}

impl Records {
    /// Writes the record of a promise, in a batch with concurrent ones.
    pub(super) async fn add(
        &self,
        server: &Server,
        generation: Generation,
        transaction: TransactionId,
        record: Bytes,
        application: &str,
        others: usize,
    ) -> RecordResult {
        let (written, mut result) = oneshot::channel();
        self.push(QueuedRecord {
            transaction,
            record,
            application: application.to_owned(),
            written,
            since: Instant::now(),
            awaited: self.awaited(others),
        });
        // The call that has the lock writes batches until its own record is written. It must not release the
        // lock before that, because it would then have to queue for the lock again behind all waiting calls.
        let _lock = tokio::select! {
            biased;
            recorded = &mut result => return recorded.unwrap_or_else(|_| interrupted()),
            lock = self.writing.lock() => lock,
        };
        loop {
            match result.try_recv() {
                Ok(recorded) => return recorded,
                Err(oneshot::error::TryRecvError::Closed) => return interrupted(),
                Err(oneshot::error::TryRecvError::Empty) => {}
            }
            while let Some(until) = self.lingers_until().filter(|until| *until > Instant::now()) {
                // A timeout does not end the loop, because a record may have extended the linger.
                let _ = timeout_at(until, self.complete.notified()).await;
            }
            write(server, generation, self.take_batch()).await;
        }
    }

    /// The number of further records that a new record lingers for. None with too few `others`, and during a
    /// backoff.
    fn awaited(&self, others: usize) -> Option<usize> {
        (others >= LINGER_MIN_SIBLINGS && self.backoff().admit()).then_some(others)
    }

    fn push(&self, queued: QueuedRecord) {
        self.queue().push(queued);
        if self.lingers_until().is_none() {
            self.complete.notify_one();
        }
    }

    /// The end of the next batch's linger. None if its oldest record does not linger, or the records that it
    /// awaits have been queued.
    fn lingers_until(&self) -> Option<Instant> {
        let queue = self.queue();
        let (oldest, newest) = (queue.first()?, queue.last()?);
        let waits = queue.len() <= oldest.awaited?;
        waits.then(|| (newest.since + LINGER).min(oldest.since + MAX_LINGER))
    }

    /// Dequeues the next batch, and records the success or failure of its linger.
    fn take_batch(&self) -> Vec<QueuedRecord> {
        let mut queue = self.queue();
        let count = queue.len().min(MAX_BATCH);
        if queue.first().is_some_and(|oldest| oldest.awaited.is_some()) {
            match count >= MIN_USEFUL_BATCH {
                true => self.backoff().record_success(),
                false => self.backoff().record_failure(),
            }
        }
        queue.drain(..count).collect()
    }

    fn backoff(&self) -> MutexGuard<'_, BatchBackoff> {
        self.backoff.lock()
    }

    fn queue(&self) -> MutexGuard<'_, Vec<QueuedRecord>> {
        self.queue.lock()
    }
}

fn interrupted() -> RecordResult {
    let error = "group commit interrupted; the promise may not be recorded";
    RecordResult::Failed(error.to_owned())
}

/// Stores a batch. None unless the generation is current and confirmed.
async fn store(
    server: &Server,
    generation: Generation,
    batch: &[QueuedRecord],
) -> Result<Option<WrittenBatch>, ResourceError> {
    let transactions: Vec<String> = batch
        .iter()
        .map(|queued| queued.transaction.to_string())
        .collect();
    let records: Vec<&[u8]> = batch.iter().map(|queued| &*queued.record).collect();
    let (participant, number) = (server.names.owner(), generation.0.cast_signed());
    let parameters: [(&(dyn ToSql + Sync), Type); 4] = [
        (&participant, Type::TEXT),
        (&number, Type::INT8),
        (&transactions, Type::TEXT_ARRAY),
        (&records, Type::BYTEA_ARRAY),
    ];
    let rows = match server.query(&tables::insert_records(), &parameters).await? {
        // A repeated Prepare may find a record, for example after a crash before `PREPARE TRANSACTION`.
        Err(error) if has_code(&error, &SqlState::UNIQUE_VIOLATION) => {
            let holder = |queued: &QueuedRecord| {
                let key = server.names.lock_key(queued.transaction).cast_signed();
                format!("{key} {}", queued.application)
            };
            let holders: Vec<String> = batch.iter().map(holder).collect();
            let mut parameters = parameters.to_vec();
            parameters.push((&holders, Type::TEXT_ARRAY));
            server.query(&tables::upsert_records(), &parameters).await?
        }
        inserted => inserted,
    };
    let rows = rows.map_err(ResourceError::unavailable)?;
    Ok(rows.first().and_then(WrittenBatch::read))
}

/// Stores a batch, and sends each call its result.
async fn write(server: &Server, generation: Generation, batch: Vec<QueuedRecord>) {
    let recorded = store(server, generation, &batch).await;
    let count = batch.len() as u64;
    for (ordinal, queued) in (1..).zip(batch) {
        let result = match &recorded {
            Err(error) => RecordResult::Failed(error.to_string()),
            Ok(None) => RecordResult::Unconfirmed,
            Ok(Some(written)) if Watermark::new(written.closed).closes(queued.transaction) => {
                RecordResult::Closed
            }
            Ok(Some(written)) if written.skipped.contains(&queued.transaction) => RecordResult::Superseded,
            Ok(Some(written)) => {
                let witness = Witness {
                    generation,
                    position: Position(written.last + ordinal - count),
                };
                match written.replaced.contains(&queued.transaction) {
                    true => RecordResult::Replaced(witness),
                    false => RecordResult::At(witness),
                }
            }
        };
        // The send fails only if the caller was cancelled and needs no result.
        let _ = queued.written.send(result);
    }
}

/// The server's reply to a batch: see [`tables::upsert_records`].
struct WrittenBatch {
    /// The position of the last record.
    last: u64,
    /// The watermark: transactions with lower ids are closed.
    closed: Option<TransactionId>,
    /// The transactions that had a record before.
    replaced: Vec<TransactionId>,
    /// The transactions whose record was not written.
    skipped: Vec<TransactionId>,
}

impl WrittenBatch {
    fn read(row: &Row) -> Option<Self> {
        let last: i64 = row.try_get(0).ok()?;
        let closed: Option<&str> = row.try_get(1).ok()?;
        let transactions = |column: usize| {
            let listed: Vec<&str> = row.try_get(column).ok()?;
            Some(listed.iter().filter_map(|one| one.parse().ok()).collect())
        };
        Some(Self {
            last: last.cast_unsigned(),
            closed: closed.and_then(|closed| closed.parse().ok()),
            replaced: transactions(2)?,
            skipped: transactions(3)?,
        })
    }
}

impl RecordResult {
    /// The position of the record, or the reason for a No vote.
    pub(crate) fn position(self) -> Result<Witness, Reason> {
        match self {
            Self::At(witness) | Self::Replaced(witness) => Ok(witness),
            Self::Closed => Err(Reason::closed()),
            Self::Superseded => Err(Reason::busy(
                "the SQL transaction has lost the lock of its branch",
            )),
            Self::Unconfirmed => Err(Reason::busy(
                "the database server has restarted, and its data is being registered again",
            )),
            Self::Failed(error) => Err(Reason::busy(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use unanimo_core::Timestamp;

    use super::*;

    #[test]
    fn each_record_extends_the_linger_up_to_its_limit() {
        let (since, records) = (Instant::now(), Records::default());
        let queued = |number: usize, others| QueuedRecord {
            transaction: TransactionId::new(Timestamp::from_unix_ms(1), number as u128),
            record: Bytes::new(),
            application: String::new(),
            written: oneshot::channel().0,
            since: since + LINGER * number as u32,
            awaited: records.awaited(others),
        };
        for (number, end_ms) in [Some(2), Some(4), Some(6), Some(8), Some(8), None]
            .into_iter()
            .enumerate()
        {
            // The batch does not wait for branches that begin during the linger.
            records.push(queued(number, LINGER_MIN_SIBLINGS + number));
            let end = end_ms.map(|ms| since + Duration::from_millis(ms));
            assert_eq!(records.lingers_until(), end);
            let notified = records.complete.notified().now_or_never();
            assert_eq!(notified.is_some(), end.is_none());
        }
        let few = Records::default();
        few.push(queued(0, LINGER_MIN_SIBLINGS - 1));
        assert_eq!(few.lingers_until(), None);
    }

    /// Queues and dequeues `count` records that each find `others` running branches. Returns whether their
    /// batch would have lingered.
    fn lingers(records: &Records, count: usize, others: usize) -> bool {
        for _ in 0..count {
            records.push(QueuedRecord {
                transaction: TransactionId::new(Timestamp::from_unix_ms(1), 1),
                record: Bytes::new(),
                application: String::new(),
                written: oneshot::channel().0,
                since: Instant::now(),
                awaited: records.awaited(others),
            });
        }
        let lingers = records.lingers_until().is_some();
        assert_eq!(records.take_batch().len(), count);
        lingers
    }

    #[test]
    fn records_stop_lingering_while_their_batches_stay_small() {
        let records = Records::default();
        let lingered = (0..100).filter(|_| {
            // A record with too few siblings does not affect the backoff.
            assert!(!lingers(&records, 1, LINGER_MIN_SIBLINGS - 1));
            lingers(&records, 1, 15)
        });
        assert_eq!(lingered.collect::<Vec<_>>(), [0, 1, 18, 83]);

        let sufficient = || lingers(&records, MIN_USEFUL_BATCH, 15);
        assert!((0..100).any(|_| sufficient()));
        assert!((0..10).all(|_| sufficient()));
        // Sufficient batches have reset the backoff, so that it tolerates one small batch.
        let small = [(); 3].map(|()| lingers(&records, MIN_USEFUL_BATCH - 1, 15));
        assert_eq!(small, [true, true, false]);
    }
}
