//! The journal of a participant: where its promises are durable, and how it knows the outcomes of finished
//! branches.
//!
//! The branches run on one trait, [`BranchJournal`], which has two implementations:
//!
//! - [`FolderJournal`] belongs to one process. The resource manager votes, and the branch then appends its
//!   own Prepared record to files in the data folder. A table indexes the finished branches.
//! - [`DatabaseJournal`] is shared by identical processes, in the database of their service. The database
//!   writes the promise together with the work, and a mark with each commit. A process keeps only hints in
//!   memory.
//!
//! The trait includes the calls of the resource manager for a branch, because with a shared journal these
//! calls write the records. Recovery and registration differ from the first step on, and have a component for
//! each kind of journal.

mod database;
mod folder;

use futures::future::BoxFuture;
use unanimo_core::participant::WithheldVote;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Branch, Operation, PrepareRequest, Record, Resolution, TransactionId, Vote};

pub(crate) use self::database::{DatabaseJournal, MAX_POLL_BACKOFF, POLL_INTERVAL, SharedJournalClient};
pub(crate) use self::folder::FolderJournal;
use crate::error::Refusal;
use crate::{Bytes, Durable, Settlement, StopReason, StuckCall};

/// A call that retries as its kind requires. It returns None if the participant stops, which leaves the
/// result unknown.
pub(crate) type Call<'a, T> = BoxFuture<'a, Option<T>>;

/// The redo of a branch, and the stage that it belongs to. A shared journal aborts the two stages
/// differently.
#[derive(Clone)]
pub(crate) enum BranchRedo {
    /// Work that belongs to this process, with its redo.
    Work(Bytes),
    /// A promise, with its redo. With a shared journal any process may end it.
    Promise(Bytes),
}

impl BranchRedo {
    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Self::Work(redo) | Self::Promise(redo) => redo,
        }
    }
}

/// A decision that the resource manager has not applied.
pub(crate) struct PendingDecision {
    pub(crate) call: StuckCall,
    pub(crate) redo: BranchRedo,
    /// The record to write once the decision is applied.
    pub(crate) end: Record,
}

/// The durable side of the branches. Methods that return no future run under the lock of a shard, and never
/// wait for a forced write.
pub(crate) trait BranchJournal: Send + Sync + 'static {
    /// Runs the operation of a one-shot transaction, and votes.
    fn prepare(
        &self,
        transaction: TransactionId,
        operation: Operation,
        request: PrepareRequest,
    ) -> Call<'_, Resolution>;

    /// Runs an operation of an interactive transaction that holds nothing yet.
    fn join(&self, transaction: TransactionId, operation: Operation) -> Call<'_, Resolution>;

    /// Runs a further operation of an interactive transaction.
    fn extend(&self, transaction: TransactionId, redo: Bytes, operation: Operation) -> Call<'_, Resolution>;

    /// Votes on the work of an interactive transaction.
    fn vote(&self, transaction: TransactionId, redo: Bytes, request: PrepareRequest) -> Call<'_, Resolution>;

    /// Checks the vote of a branch just before it is sent. `promised_to` is the cluster that got the branch's
    /// promise.
    fn check_vote(
        &self,
        branch: &Branch,
        vote: &Vote,
        promised_to: Option<ClusterIdentity>,
    ) -> Result<(), WithheldVote>;

    /// Commits a promise. Also returns None if an operator has applied the decision.
    fn commit(&self, transaction: TransactionId, redo: Bytes) -> Call<'_, Durable>;

    /// Releases what a branch holds. Also returns None if an operator has applied the decision.
    fn abort(&self, transaction: TransactionId, redo: BranchRedo) -> Call<'_, ()>;

    /// Makes durable the commits that have returned [`Durable::AfterSync`]. A shared journal returns the
    /// position of the sync, which covers only commits that began in its generation.
    fn sync(&self) -> Call<'_, Option<Witness>>;

    /// Records durably that an operator has applied a decision by hand. For a Commit, a shared journal
    /// returns a position that covers it.
    fn settle(
        &self,
        transaction: TransactionId,
        settlement: Settlement,
        decision: Option<PendingDecision>,
    ) -> Call<'_, Result<Option<Witness>, StopReason>>;

    /// Appends the record of a branch, and returns its position. Once the record is durable,
    /// [`take_recorded`](Self::take_recorded) returns the transaction.
    fn append(&self, transaction: TransactionId, record: &Record) -> Result<Witness, StopReason>;

    /// Appends a tombstone, for which no branch waits (R4).
    fn append_tombstone(&self, record: &Record) -> Result<(), StopReason>;

    /// Refuses new branches while too many records wait to be written (R14).
    fn check_capacity(&self) -> Result<(), Refusal>;

    /// Resolves when records may have become durable since the last call. Cancel-safe.
    fn recorded(&self) -> BoxFuture<'_, ()>;

    /// Takes the branches whose records have become durable.
    fn take_recorded(&self) -> Vec<TransactionId>;

    /// Resolves when branches may have finished since the last call. Cancel-safe.
    fn finished(&self) -> BoxFuture<'_, ()>;

    /// The number of finished branches that [`store_finished`](Self::store_finished) has not returned.
    fn unstored(&self) -> usize;

    /// Stores a batch of finished branches for [`finished_branch`](Self::finished_branch), so that they can
    /// leave the registry. Returns an empty batch if none is ready.
    fn store_finished(&self) -> BoxFuture<'_, Result<Vec<TransactionId>, StopReason>>;

    /// The finished branch of a transaction, if it is stored.
    fn finished_branch(&self, transaction: TransactionId) -> Result<Option<Branch>, StopReason>;

    /// Queues stored commits for the resource manager's `forget`.
    fn note_committed(&self, transactions: &[TransactionId]);

    /// The current generation, and a durable position that every promise of an earlier generation precedes.
    fn start(&self) -> Witness;

    /// The witness of an acknowledged Commit. None until the cluster has confirmed the generation (R11).
    fn commit_witness(&self) -> Option<Witness>;

    /// The durable watermark: transactions below it are closed, and may be forgotten (R7).
    fn closed_below(&self) -> Option<TransactionId>;

    /// Makes a watermark durable. Call it only after the cluster has confirmed the generation.
    fn close_below(&self, below: TransactionId) -> Call<'_, Result<(), StopReason>>;

    /// Forgets the stored branches below the durable watermark. Cancel-safe.
    fn forget_closed(&self) -> BoxFuture<'_, Result<(), StopReason>>;
}
