//! Derives the state of a transaction from the facts in a shared journal. If several facts hold at the same
//! time, the order of precedence is: promised, committed, closed, held, unprepared, nothing.
//!
//! Out of scope: the resource manager reads the facts, waits until a promise is durable, and finds the holder
//! of a lock.

use super::watermark::Watermark;
use crate::{RequestHash, TransactionId};

/// The facts that a resource manager has read about one transaction. `R` is the record of a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalReading<R> {
    /// The record of the transaction's promise.
    pub record: PromiseRecord<R>,
    /// Hash of the request, if the journal marks the transaction as committed.
    pub committed: Option<RequestHash>,
    /// The journal's watermark.
    pub watermark: Watermark,
    /// Whether a connection holds the transaction's branch lock.
    pub is_locked: bool,
}

/// The record of a promise, and whether the database has its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromiseRecord<R> {
    /// The journal has no record of an undecided promise.
    Absent,
    /// The database has the promised work.
    Prepared(R),
    /// The database has no promised work. Possible only if the record and the work are written separately.
    Unprepared(R),
}

/// The conclusion from a [`JournalReading`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalVerdict<R> {
    /// The transaction is promised, and not decided.
    Promised(R),
    /// The transaction is committed.
    Committed {
        /// Hash of the committed request.
        request: RequestHash,
    },
    /// The transaction is closed. If it was committed, the journal may have forgotten that (R7).
    Closed {
        /// The watermark.
        below: TransactionId,
    },
    /// A process has work for the transaction, and has not promised it.
    Held,
    /// The branch never voted Yes, or its promise is lost.
    Unprepared(R),
    /// The transaction has no promise, and no process works on it.
    Nothing,
}

impl<R> JournalReading<R> {
    /// Applies the order of precedence.
    pub fn verdict(self, transaction: TransactionId) -> JournalVerdict<R> {
        let closed_below = self
            .watermark
            .below()
            .filter(|_| self.watermark.closes(transaction));
        match (self.record, self.committed, closed_below) {
            (PromiseRecord::Prepared(record), _, _) => JournalVerdict::Promised(record),
            (_, Some(request), _) => JournalVerdict::Committed { request },
            // `Closed` takes precedence over `Held`, because the lock's holder may be repeating a transaction
            // whose mark is deleted.
            (PromiseRecord::Absent, None, Some(below)) => JournalVerdict::Closed { below },
            (_, None, _) if self.is_locked => JournalVerdict::Held,
            (PromiseRecord::Unprepared(record), None, _) => JournalVerdict::Unprepared(record),
            (PromiseRecord::Absent, None, None) => JournalVerdict::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::JournalVerdict::{Closed, Committed, Held, Nothing, Promised};
    use super::PromiseRecord::{Absent, Prepared, Unprepared};
    use super::*;
    use crate::Timestamp;

    #[test]
    fn the_facts_of_a_shared_journal_have_an_order_of_precedence() {
        let id = |ms| TransactionId::new(Timestamp::from_unix_ms(ms), 0);
        let (transaction, below) = (id(5), id(6));
        let request = RequestHash::from_bytes([1; 32]);
        for (record, committed, watermark, is_locked, expected) in [
            (Prepared("r"), None, None, false, Promised("r")),
            (Prepared("r"), Some(request), Some(below), true, Promised("r")),
            (
                Unprepared("r"),
                Some(request),
                Some(below),
                true,
                Committed { request },
            ),
            (Absent, Some(request), Some(below), true, Committed { request }),
            (Absent, None, Some(below), true, Closed { below }),
            (Absent, None, Some(below), false, Closed { below }),
            (Absent, None, None, true, Held),
            (Unprepared("r"), None, Some(below), true, Held),
            (
                Unprepared("r"),
                None,
                Some(below),
                false,
                JournalVerdict::Unprepared("r"),
            ),
            (Absent, None, Some(transaction), false, Nothing),
            (Absent, None, None, false, Nothing),
        ] {
            let reading = JournalReading {
                record,
                committed,
                watermark: Watermark::new(watermark),
                is_locked,
            };
            assert_eq!(reading.verdict(transaction), expected, "{reading:?}");
        }
    }
}
