//! Internal to Unanimo: the interface of a journal that several identical processes of one participant share,
//! in the database of their service.
//!
//! Database adapters implement the journal, and must also be able to commit or roll back a transaction that
//! another process has prepared. Calls are retried after [`ResourceError::Unavailable`], except `promise`,
//! `lock`, `unlock` and `leave`.

use std::future::ready;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, Reason, RequestHash, TransactionId};

use crate::ResourceError;

/// Why a call or a promise is refused before the cluster has confirmed the generation.
pub const UNREGISTERED: &str = "the database server's data is not registered yet";

/// Interval of a process's heartbeats in the shared journal, and of its search for promises to adopt.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// A running call of a [`SharedJournal`].
pub type JournalFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ResourceError>> + Send + 'a>>;

/// A shared journal. With it [`ResourceManager::vote`](crate::ResourceManager::vote) is not called:
/// [`promise`](Self::promise) takes its place. `commit` and `abort` get an empty redo for a promise. An
/// `abort` with any other redo, or with `None`, is for work that was never promised, and must not roll back
/// anything that a process has prepared. If any process has promised, committed or closed the transaction,
/// `prepare` must answer [`ResourceError::elsewhere`] instead of a final No or ReadOnly.
///
/// A [`Generation`] is one run of the database server. Restoring a copy of the data begins a new generation,
/// so the cluster checks the journal's position before any promise is made in that generation (R11).
pub trait SharedJournal: Send + Sync + 'static {
    /// Heartbeat of this process, which serves at this address. Returns the state that all processes share.
    /// Called every second.
    ///
    /// It should also kill the database sessions of processes whose heartbeats have stopped, so that their
    /// locks are released. It should fail while this process cannot open the connections that transactions
    /// need.
    fn heartbeat<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState>;

    /// Records that the cluster has confirmed this generation. No transaction is promised before that.
    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()>;

    /// Removes this process from those that share the journal.
    fn leave(&self) -> JournalFuture<'_, ()>;

    /// Records the promise, and makes the work of the transaction durable. After an error the outcome is
    /// unknown until [`find`](Self::find) returns it.
    ///
    /// The record has the result of this run of the operation, and another run may have another result. So
    /// `find` must never return a record together with the work of another run. A branch with a result is
    /// promised even if it has changed nothing.
    fn promise(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> JournalFuture<'_, Promise>;

    /// Looks up the state of the transaction across all processes. First ends any call of
    /// [`promise`](Self::promise) that this process has abandoned.
    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup>;

    /// Locks a transaction that this process has joined with read-only operations. Coordinators may ask any
    /// process for the vote, so while the lock is held, [`find`](Self::find) returns this process's address
    /// to the other processes. [`unlock`](Self::unlock) releases the lock, and so does `abort` with a redo.
    ///
    /// The default locks nothing, so such a transaction aborts if a coordinator asks another process.
    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        let _ = transaction;
        Box::pin(ready(Ok(())))
    }

    /// Releases a [`lock`](Self::lock). False if the lock was already lost, in which case another process may
    /// have joined the transaction since.
    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        let _ = transaction;
        Box::pin(ready(Ok(true)))
    }

    /// Lists the promises that have been open for several seconds, because the process that made them may
    /// have died.
    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>>;

    /// Writes the mark of a transaction after the database has lost its promise and an operator has applied
    /// the Commit by hand. From then on [`find`](Self::find) returns [`Lookup::Committed`] to every process.
    /// [`sync`](Self::sync) makes the mark durable.
    ///
    /// The default writes nothing, so the other processes refuse a repeated Commit.
    fn settle(&self, transaction: TransactionId, request: RequestHash) -> JournalFuture<'_, ()> {
        let _ = (transaction, request);
        Box::pin(ready(Ok(())))
    }

    /// Makes all earlier commits durable, and returns a position that covers them: any copy of the data at
    /// that position has these commits. The participant repeats a commit that it began in a generation other
    /// than the returned one.
    fn sync(&self) -> JournalFuture<'_, Witness>;

    /// Closes the transactions with ids less than `below`: nothing more is promised under their ids, and
    /// their outcomes may be forgotten (R7).
    fn close_below(&self, below: TransactionId) -> JournalFuture<'_, ()>;
}

/// The state that the processes of a participant share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedState {
    /// The generation, and the position of the journal's last record.
    pub witness: Witness,
    /// Whether the cluster has confirmed the generation.
    pub is_confirmed: bool,
    /// The cluster that the participant belongs to, if known.
    pub identity: Option<ClusterIdentity>,
    /// The watermark: transactions below this id are closed.
    pub closed: Option<TransactionId>,
    /// The address of each live process, sorted, with duplicates. Read no earlier than `identity`, because an
    /// unlisted process is not asked for the decisions of a lost cluster.
    pub addresses: Vec<String>,
}

/// The answer to [`SharedJournal::promise`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Promise {
    /// The promise is durable, at this position.
    Yes(Witness),
    /// The transaction has changed nothing, and holds nothing.
    ReadOnly,
    /// The promise is refused, and the work is rolled back.
    No {
        /// Why the vote is No.
        reason: Reason,
    },
    /// Another process has promised or committed the transaction.
    Elsewhere,
    /// The work shared an SQL transaction with other branches, which is rolled back. The operation may run
    /// again.
    RolledBack,
}

/// The answer to [`SharedJournal::find`]: the known state of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The transaction has no promise, and no process works on it.
    Nothing,
    /// A process has work for the transaction, and has not promised it.
    Held {
        /// The address of the holder, if it is another process and still listed as live.
        by: Option<String>,
    },
    /// The transaction is promised, and not decided.
    Promised {
        /// The current generation, and the position of the record.
        witness: Witness,
        /// The encoded promise.
        record: Bytes,
    },
    /// The record exists, but the database has no prepared work for it: the branch never voted Yes, or its
    /// promise is lost.
    Unprepared {
        /// The current generation, and the position of the record.
        witness: Witness,
        /// The encoded promise.
        record: Bytes,
    },
    /// The transaction is committed.
    Committed {
        /// Hash of the committed request.
        request: RequestHash,
    },
    /// The transaction is closed. If it was committed, the journal has forgotten that. Unless the transaction
    /// has a record, this takes precedence over [`Held`](Self::Held).
    Closed {
        /// The watermark: all transactions with smaller ids are closed.
        below: TransactionId,
    },
}
