//! The trait that a service implements, and the results of its methods.

use std::cell::Cell;
use std::future::{Future, poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use unanimo_core::deadlock::Tag;
use unanimo_core::{Output, Reason, TransactionId};

use super::binding::BindingTable;
use crate::ResourceError;
use crate::shared_journal::SharedJournal;

/// The decision that an operator has applied by hand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// The effects of the operation are durable.
    Commit,
    /// The holds of the operation are released.
    Abort,
}

/// The answer of a resource manager to `prepare`, `extend` and `vote`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Preparation {
    /// All resources that the transaction needs are held. As the answer to `vote`, it means that the
    /// transaction can be committed with this redo even after a restart.
    Yes {
        /// The data that later calls for the transaction need, in a format that only the resource manager
        /// reads. Each Yes replaces it. The redo of `vote` is written to the journal before the Yes is sent.
        redo: Bytes,
    },
    /// A Yes with a result for the initiator, which the participant records with the promise. The result of
    /// `vote` replaces that of a one-shot `prepare`. In an interactive transaction only that of `vote` counts.
    /// After a result `vote` must not answer ReadOnly.
    YesWith {
        /// As in [`Yes`](Self::Yes).
        redo: Bytes,
        /// What the initiator gets if the transaction commits.
        result: Output,
    },
    /// The operation only read, and holds nothing. The branch takes no part in phase two, and does not
    /// receive the decision. Until the decision other transactions may change the data that was read.
    ReadOnly,
    /// The operation is refused, and holds nothing. After a No to `extend` or `vote` the holds of earlier
    /// calls are released by [`ResourceManager::abort`].
    No {
        /// The reason for the initiator, such as "insufficient funds". Truncated after 1 KiB. The prefix
        /// "busy:" means that a retry may succeed.
        reason: String,
    },
    /// A No with a cause, such as [`Reason::busy`], or with a typed refusal, from [`Reason::refuse`].
    /// [`No`](Self::No) is its short form.
    NoWith(Reason),
}

impl Preparation {
    /// A Yes, with this result if there is one.
    pub fn yes(redo: Bytes, result: Option<Output>) -> Self {
        match result {
            Some(result) => Self::YesWith { redo, result },
            None => Self::Yes { redo },
        }
    }

    /// Whether this is a Yes, with or without a result.
    pub fn is_yes(&self) -> bool {
        matches!(self, Self::Yes { .. } | Self::YesWith { .. })
    }

    /// The reason of a No, in either form.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::No { reason } => Some(reason.as_str().into()),
            Self::NoWith(reason) => Some(reason.clone()),
            Self::Yes { .. } | Self::YesWith { .. } | Self::ReadOnly => None,
        }
    }
}

impl From<Reason> for Preparation {
    fn from(reason: Reason) -> Self {
        Self::NoWith(reason)
    }
}

impl From<Preparation> for unanimo_core::Resolution {
    fn from(preparation: Preparation) -> Self {
        match preparation {
            Preparation::Yes { redo } => Self::Yes { redo, result: None },
            Preparation::YesWith { redo, result } => Self::Yes {
                redo,
                result: Some(result),
            },
            Preparation::ReadOnly => Self::ReadOnly,
            Preparation::No { reason } => Self::No {
                reason: reason.into(),
            },
            Preparation::NoWith(reason) => Self::No { reason },
        }
    }
}

/// Whether the effects of a commit are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durable {
    /// The effects are on disk.
    Already,
    /// The effects are on disk once the next [`ResourceManager::sync`] has returned: group commit, with one
    /// forced write for many commits. The initiators do not wait for it.
    AfterSync,
}

/// The holder of a lock that blocks a call of the resource manager.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockHolder {
    /// A transaction of the same cluster.
    Transaction(TransactionId),
    /// A transaction in another process, of whose id the database shows only a part.
    #[doc(hidden)]
    Elsewhere { tag: Tag, description: String },
    /// Any other holder, such as a database session, described for an operator.
    Other(String),
}

/// The data and the locks of a service. The one trait that a service implements.
///
/// # Order of calls
///
/// ```text
/// one-shot       prepare ──────────────────────► vote ──► commit or abort
/// interactive    prepare ──► extend, extend, … ► vote ──► commit or abort
/// ```
///
/// `prepare` is called once for a transaction, `vote` if the transaction then holds something, and finally
/// either `commit` or `abort`. Calls for one transaction never overlap; calls for different transactions do.
/// An interactive transaction may bring several operations: the first goes to `prepare`, and each later one
/// to `extend`, or to `prepare` again if all earlier operations only read. Its `vote` comes when the
/// application commits, and `abort` may come before. After a restart `restore` comes first, for every
/// prepared and unfinished transaction, before [`Participant::start`](crate::Participant::start) returns and
/// before any other call.
///
/// A crash before the Yes of `vote` loses the transaction. So `prepare` and `extend` may leave their work in
/// memory, or in an open transaction of a database, and `vote` makes it durable.
///
/// `commit`, `sync`, `abort`, `restore` and [`settle`](Self::settle), which follows a decision that an
/// operator has applied, are retried after [`ResourceError::Unavailable`] and after a panic, with backoff.
/// Because a promise cannot be given up, the retries have no limit, except for panics of `restore`. They are
/// also called again after a crash between their return and the journal record of the result, so they have to
/// be idempotent. When the participant stops, it drops a running call at its next await, which has the effect
/// of a crash.
///
/// # Waiting for locks
///
/// `prepare`, `extend` and `vote` have to return within a bounded time. A call that waits for the locks of
/// another transaction needs a timeout, for example half a second, and then answers `No`.
///
/// One-shot transactions do not deadlock across services, because the leader asks those that
/// [wait for locks](Self::waits_for_locks) in a fixed order. Interactive ones may. To end such a deadlock early,
/// and with one abort, wait inside [`unless_deadlocked`](crate::unless_deadlocked), and implement
/// [`lock_holders`](Self::lock_holders). The database adapters do both.
///
/// The participant does not cancel such a call, even when its transaction is aborted or its deadline has
/// passed: work that the call has begun on another thread or in a database would continue, and take its holds
/// after `abort` had released them. So `abort` is called when the call has returned. Until then the
/// transaction keeps everything that it holds here, and the coordinator's Abort is not acknowledged.
///
/// # Threads
///
/// A call starts inline, on the task that reads the message, because a call that answers from memory costs
/// less than a new task. A call that waits continues in a task of its own. Never block the thread until
/// another transaction ends: the message that ends it may be queued behind the one that started the call.
/// Await, or block in `tokio::task::spawn_blocking`, as everywhere in asynchronous code. With
/// [`calls_at_once`](crate::ParticipantOptions::calls_at_once) switched off every call has its own task.
///
/// # A promise that cannot be kept
///
/// An operator may end a prepared transaction by hand, or change the data that a promise depends on. Then
/// `commit` returns
/// [`ResourceError::promise_lost`]: the participant sets this branch aside, raises an alarm, and serves all other branches. The decision is
/// not acknowledged until it is applied, or until an operator confirms that it is:
/// [`stuck_branches`](crate::Participant::stuck_branches) lists such branches, and
/// `docs/operations/runbook.md` has the procedure.
///
/// [`ResourceError::failed`] means that the storage is broken, and the participant stops (R10). If the failed
/// call was for a branch recovered from an earlier start, the next start sets that branch aside.
///
/// # PostgreSQL: `PREPARE TRANSACTION`
///
/// The crate `unanimo-postgres` does all of this around a service's SQL.
///
/// The global identifier is `'unanimo/' || participant || '/' || id`, at most 110 characters of the 200
/// allowed. The participant's name is part of it, because the server lists and finishes the prepared
/// transactions of all its users: without the name one participant would roll back the promises of another.
/// The server needs `max_prepared_transactions` of at least the participant's
/// [`in_flight`](crate::ParticipantOptions::in_flight); the default is 0, and then every `PREPARE
/// TRANSACTION` fails.
///
/// | Call | What it does |
/// |---|---|
/// | `prepare` | `BEGIN` on a connection that the transaction keeps, and the operation; the redo is empty, because the server keeps the prepared transaction. A constraint violation is a `No`, after `ROLLBACK`. |
/// | `extend` | the next operation, on the same connection. |
/// | `vote` | `ReadOnly`, after `ROLLBACK`, if `pg_current_xact_id_if_assigned()` is null. Otherwise a row with the id in a table of the service (the *mark*), and `PREPARE TRANSACTION 'unanimo/…'`, which frees the connection. An error is a `No`: deferred constraints are checked here. **Compare the command tag**: after a statement that failed the server answers `PREPARE TRANSACTION` with `ROLLBACK` and no error, and nothing is prepared. That is a `No`. |
/// | `commit` | `COMMIT PREPARED 'unanimo/…'`. After error 42704 (`undefined_object`) look for the mark. If the mark exists, an earlier call has committed: `Ok`. Otherwise the prepared transaction was ended by hand: [`promise_lost`](ResourceError::promise_lost). |
/// | `abort` | `ROLLBACK PREPARED 'unanimo/…'`; 42704 is `Ok`. If the transaction still has its connection, `ROLLBACK` there first, or close it. |
/// | `restore` | nothing: the server brings prepared transactions back with their locks. |
/// | `prepared` | `SELECT gid FROM pg_prepared_xacts WHERE database = current_database() AND starts_with(gid, 'unanimo/' \|\| participant \|\| '/')`. Not `LIKE`: `_` is a wildcard there and allowed in names, so that one participant would end the transactions of another. |
///
/// - **`commit` and `abort` need connections of their own**, a few that `prepare` never uses. With one pool
///   the calls of `prepare` that wait for locks take all connections, and none is left for the commits that
///   would release the locks.
/// - An interactive transaction keeps its connection from the first operation to `vote`. The pool bounds how
///   many are open, and `prepare` needs a timeout for the wait.
/// - **Before the participant starts**, terminate the connections of the service's earlier process, and wait
///   until they are gone: give them an `application_name`, and call `pg_terminate_backend(pid, timeout)` for
///   those that `pg_stat_activity` lists under it. The server may still run a `PREPARE TRANSACTION` of a
///   process that is dead; that transaction would be missing from the result of `prepared`, and keep its
///   locks forever.
/// - `synchronous_commit` must not be `off`: `commit` promises durability.
/// - `lock_timeout` has to be set: without it the server waits forever for the locks of a prepared
///   transaction. Its error 55P03 (`lock_not_available`) is a `No`, after `ROLLBACK`. So are 40P01 and 40001.
/// - Only the database user who prepared a transaction, or a superuser, may finish it (42501). If users are
///   rotated, `SET ROLE` to a permanent role.
///
/// A refused connection is [`ResourceError::Unavailable`].
///
/// # MariaDB: XA
///
/// The crate `unanimo-mariadb` does all of this around a service's SQL, or uses reservations instead of XA.
///
/// The XID's global part is the transaction's id, its branch qualifier the participant's name, at most 64
/// bytes each: `XA START 'id','participant'`. XA statements belong to one connection until `XA PREPARE`, and
/// in practice until that connection is closed: before that, any other connection gets error 1397
/// (`XAER_NOTA`) for `XA COMMIT` and `XA ROLLBACK`.
///
/// | Call | What it does |
/// |---|---|
/// | `prepare` | `XA START` on a connection that the transaction keeps, and the operation; the redo is empty. |
/// | `extend` | the next operation, on the same connection. |
/// | `vote` | the mark, `XA END`, `XA PREPARE`. A branch that changed nothing answers `ReadOnly`, after `XA END` and `XA ROLLBACK`. |
/// | `commit` | `XA COMMIT` on the connection that has prepared, or on any other once the preparing connection is closed. **Error 1397 proves nothing**: ask `XA RECOVER`. If the branch is listed, a connection still has it: [`Unavailable`](ResourceError::Unavailable), and close that connection. If not, look for the mark, as above. |
/// | `abort` | `XA ROLLBACK` in the same way; 1397 is `Ok` only if `XA RECOVER` does not list the branch. Also closes a connection whose branch is not yet prepared. |
/// | `restore` | nothing. |
/// | `prepared` | `XA RECOVER`, which lists the whole server: the branches whose qualifier is this participant's name. |
///
/// - **Never give a connection back to a pool between `XA PREPARE` and the end of its branch.** A pool may
///   reset it (`COM_RESET_CONNECTION`); after that `XA COMMIT` elsewhere answers OK, nothing is committed,
///   and the rows stay locked until the server restarts. Keep the connection for the branch, or close it.
/// - `commit` and `abort` need connections of their own, as with PostgreSQL. Terminate the earlier process's
///   connections before the participant starts (`KILL`, and wait until they have left the process list).
/// - A row that is only locked (`FOR UPDATE`) is free after a crash of the server: a promise has to *change*
///   each row on which it is based.
/// - `innodb_flush_log_at_trx_commit` and `sync_binlog` must be 1. `innodb_lock_wait_timeout` is 50 seconds
///   unless it is set; its error 1205 is a `No`, after `XA END` and `XA ROLLBACK`, and so are 1213 and 1020.
///
/// With either database a crash may come after the server has prepared and before the participant has its
/// record. In that case no Yes was sent. [`prepared`](Self::prepared) finds the transaction at the next
/// start, and the participant aborts it after registering. **Without `prepared` the transaction keeps its
/// locks forever.**
pub trait ResourceManager: Send + Sync + 'static {
    /// Executes the operation without committing it: checks it, takes locks or holds, and returns whether it
    /// can be committed. Other transactions must not see its effects yet. It has to return within a bounded
    /// time: see [above](Self#waiting-for-locks).
    ///
    /// # Errors
    ///
    /// After `Unavailable`, or a panic, [`abort`](Self::abort) is called and the branch votes No. With a
    /// [shared journal](Self::shared_journal) or a [binding table](Self::binding_table), the participant
    /// retries the `prepare` of a one-shot transaction after `Unavailable` until the voting deadline, and calls
    /// `abort` before each retry.
    fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> impl Future<Output = Result<Preparation, ResourceError>> + Send;

    /// Adds an operation to an interactive transaction that holds something already, like
    /// [`prepare`](Self::prepare). Yes returns a redo for everything that the transaction does here, which
    /// replaces the previous one; ReadOnly leaves the previous one unchanged. After No [`abort`](Self::abort)
    /// is called with the previous redo, and the whole transaction can only be aborted. It has to return
    /// within a bounded time, too: two transactions that wait for each other's locks would otherwise
    /// deadlock.
    ///
    /// The default implementation allows one operation for each transaction.
    ///
    /// # Errors
    ///
    /// `Unavailable`, or a panic, counts as No.
    fn extend(
        &self,
        transaction: TransactionId,
        redo: Bytes,
        operation: Bytes,
    ) -> impl Future<Output = Result<Preparation, ResourceError>> + Send {
        let _ = (transaction, redo, operation);
        let reason = Reason::not_understood("this service accepts only one operation per transaction");
        ready(Ok(reason.into()))
    }

    /// Makes everything that the transaction holds here durable until its decision, across restarts. This is
    /// the last call that may refuse. It is called once for each transaction with holds, with the redo of the
    /// last Yes to [`prepare`](Self::prepare) or [`extend`](Self::extend): directly after `prepare` if the
    /// transaction is one-shot, and when the application commits if it is interactive. It has to return
    /// within a bounded time, too.
    ///
    /// Yes returns the redo that is recorded and passed to `commit`, `abort` and `restore`. ReadOnly means
    /// that the transaction has changed nothing, and holds nothing. After No [`abort`](Self::abort) is called
    /// with the previous redo.
    ///
    /// The default implementation returns Yes with the same redo, which is right if `prepare` and `extend`
    /// leave nothing to do. An adapter for a database prepares the database's transaction here. A resource
    /// manager that wraps another one has to forward this call.
    ///
    /// # Errors
    ///
    /// `Unavailable`, or a panic, counts as No.
    fn vote(
        &self,
        transaction: TransactionId,
        redo: Bytes,
    ) -> impl Future<Output = Result<Preparation, ResourceError>> + Send {
        let _ = transaction;
        ready(Ok(Preparation::Yes { redo }))
    }

    /// Applies the effects, and returns whether they are on disk. Releases the holds once the effects are
    /// durable. It is idempotent, even across a restart: a repeated call changes nothing, and returns the
    /// same result.
    ///
    /// The initiator waits for this call, and may read right after it, so the effects are visible when it
    /// returns. To share a forced write among commits without delaying their initiators, return
    /// [`Durable::AfterSync`].
    ///
    /// # Errors
    ///
    /// Retried after `Unavailable`.
    fn commit(
        &self,
        transaction: TransactionId,
        redo: Bytes,
    ) -> impl Future<Output = Result<Durable, ResourceError>> + Send;

    /// Makes durable the effects of all earlier [`commit`](Self::commit) calls that returned
    /// [`Durable::AfterSync`], including repeated calls that found nothing left to do. Called a few tenths of
    /// a second after a commit ([`sync_after`](crate::ParticipantOptions::sync_after)), or sooner if the
    /// batch is full.
    ///
    /// After a crash before `sync` has returned, the transactions are in doubt again:
    /// [`restore`](Self::restore) is called for them, and `commit` once more, in any order. So until `sync`
    /// returns, no other transaction may be promised anything that depends on that order. A service that
    /// replaces a value, or takes a lock, releases its hold here and not in `commit`. A service that adds to
    /// a balance must not let the added amount be spent before that.
    ///
    /// # Errors
    ///
    /// Retried after `Unavailable`.
    fn sync(&self) -> impl Future<Output = Result<(), ResourceError>> + Send {
        let missing = "the resource manager defers durability to `sync`, but does not implement it";
        ready(Err(ResourceError::failed(missing)))
    }

    /// Whether [`sync`](Self::sync) has left out a commit, so that its failure does not delay the others. The
    /// participant then repeats that commit.
    #[doc(hidden)]
    fn is_unsynced(&self, transaction: TransactionId) -> bool {
        let _ = transaction;
        false
    }

    /// Releases everything that is held for the transaction. Returns `Ok` even if nothing is held. The redo
    /// is absent if no call for the transaction has returned Yes, or if after a restart only
    /// [`prepared`](Self::prepared) lists the transaction.
    ///
    /// # Errors
    ///
    /// Retried after `Unavailable`.
    fn abort(
        &self,
        transaction: TransactionId,
        redo: Option<Bytes>,
    ) -> impl Future<Output = Result<(), ResourceError>> + Send;

    /// Reacquires the holds of a promise after a restart, without checking whether the promise could still be
    /// made. If the effects have happened already, because a crash came between a `commit` and its record,
    /// there is nothing to hold: `commit` will be called again. Calls come in the order of the promises.
    /// Because aborts are not forced to disk (R4), a promise that was aborted just before a crash may be
    /// restored along with a newer promise for the same data.
    ///
    /// # Errors
    ///
    /// Retried after `Unavailable`; until it succeeds the participant accepts no traffic. `Failed`, and
    /// repeated panics, stop the participant. If the next start fails too, the branch is [set
    /// aside](Self#a-promise-that-cannot-be-kept), and `restore` is retried for it while other branches are
    /// served.
    fn restore(
        &self,
        transaction: TransactionId,
        redo: Bytes,
    ) -> impl Future<Output = Result<(), ResourceError>> + Send;

    /// Transactions that the resource manager itself keeps prepared across a restart. A listed transaction
    /// that has no promise in the participant's journal is aborted, once the cluster has confirmed that the
    /// journal is complete. Before that the journal may be missing or old, and other members may have
    /// committed. The participant also calls this method when a `commit` or `abort` has
    /// [failed](ResourceError::Failed): a transaction that is missing from the list was ended outside the
    /// participant.
    ///
    /// **An adapter for a database needs this.** Only a resource manager whose holds are in memory has
    /// nothing to list, and can leave this out. The participant warns if the method is missing and a Yes has
    /// an empty redo, which means that the resource manager keeps the promise itself.
    ///
    /// # Errors
    ///
    /// Retried after `Unavailable`; until it succeeds the participant accepts no traffic.
    fn prepared(&self) -> impl Future<Output = Result<Vec<TransactionId>, ResourceError>> + Send {
        poll_fn(|_| {
            USED_DEFAULT.set(true);
            Poll::Ready(Ok(Vec::new()))
        })
    }

    /// Receives committed transactions for which no call will follow, even after a restart: the cluster
    /// refuses any copy of the participant's data that lacks these commits. A resource manager that stores a
    /// mark for each commit, to detect duplicates, can delete these marks. Called about every [30 times
    /// `retry_pause_max`](crate::ParticipantOptions::retry_pause_max), or soon after the commits if the
    /// journal is shared. No other call waits for it.
    ///
    /// Transactions that end just before a crash or a shutdown are left out. So at the first call after a
    /// restart, delete all marks from earlier runs, except those of transactions that were passed to
    /// [`restore`](Self::restore).
    ///
    /// # Errors
    ///
    /// Retried after `Unavailable`.
    fn forget(
        &self,
        transactions: &[TransactionId],
    ) -> impl Future<Output = Result<(), ResourceError>> + Send {
        let _ = transactions;
        ready(Ok(()))
    }

    /// Durably removes the remains of a promise whose decision an operator has [applied by
    /// hand](crate::Participant::settle_branch), so that [`prepared`](Self::prepared) does not list it. It
    /// must not apply the decision again. Returns `Ok` even if nothing is left. A resource manager that wraps
    /// another one has to forward this call.
    ///
    /// The default implementation does nothing, which is right if the operator's changes end the promise,
    /// too.
    ///
    /// # Errors
    ///
    /// Retried after `Unavailable`.
    fn settle(
        &self,
        transaction: TransactionId,
        settlement: Settlement,
    ) -> impl Future<Output = Result<(), ResourceError>> + Send {
        let _ = (transaction, settlement);
        ready(Ok(()))
    }

    /// The holders of the locks that block the running `prepare`, `extend` or `vote` of a transaction. Called
    /// for `unanimo why` and to [find deadlocks](crate::unless_deadlocked), concurrently with the running call.
    /// A resource manager that wraps another one has to forward this call.
    ///
    /// The default implementation reports no holder.
    ///
    /// # Errors
    ///
    /// After an error the holders are unknown, and none is reported.
    fn lock_holders(
        &self,
        transaction: TransactionId,
    ) -> impl Future<Output = Result<Vec<LockHolder>, ResourceError>> + Send {
        let _ = transaction;
        ready(Ok(Vec::new()))
    }

    /// Whether an operation may wait until another transaction is decided, as for a row lock. While other
    /// transactions run, the leader asks such members one after the other, so that they cannot deadlock. A
    /// resource manager that only grants or refuses holds returns false, and is asked at once.
    fn waits_for_locks(&self) -> bool {
        true
    }

    /// The table that binds the database of this resource manager to a data folder, so that a start on a
    /// wrong database is refused, and a Yes is repeated only if its promise is still there. Adapters for
    /// databases have one. A resource manager that wraps an adapter has to forward this call and
    /// [`prepared`](Self::prepared), or the start is [refused](crate::StartError::NotForwarded).
    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        None
    }

    /// The journal that the participant's processes share in the database of this resource manager, for a
    /// participant without a data folder
    /// ([`ParticipantOptions::without_folder`](crate::ParticipantOptions::without_folder)). Adapters for
    /// databases have one; a resource manager that wraps another one has to forward this call. A participant
    /// with a data folder starts only if this is `None`.
    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        None
    }
}

thread_local! {
    /// Set by the default implementation of [`ResourceManager::prepared`], to show that its empty list is
    /// meaningless.
    static USED_DEFAULT: Cell<bool> = const { Cell::new(false) };
}

/// The transactions that the resource manager keeps prepared; `None` if it does not implement
/// [`ResourceManager::prepared`].
pub(super) async fn list_prepared(
    manager: &impl ResourceManager,
) -> Result<Option<Vec<TransactionId>>, ResourceError> {
    let mut listing = pin!(manager.prepared());
    poll_fn(|context| {
        // Reset at each poll, because the task may move between threads, and other calls may set the flag
        // between polls.
        USED_DEFAULT.set(false);
        let listed = listing.as_mut().poll(context);
        let is_own = !USED_DEFAULT.take();
        listed.map_ok(|listed| is_own.then_some(listed))
    })
    .await
}
