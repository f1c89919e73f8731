//! A decorator of the resource manager with crash points before and after each [`Call`].

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    Bytes, Durable, LockHolder, Preparation, ResourceError, ResourceManager, Settlement, TransactionId,
};

use crate::prepare_calls::PrepareCalls;

/// A call of a resource manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Prepare,
    Vote,
    Commit,
    Abort,
    Restore,
    Prepared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Point {
    Before(Call),
    After(Call),
}

/// The next crash point, and the next gate. Survives the crash.
#[derive(Debug, Default)]
pub(crate) struct CrashTrigger {
    armed: Mutex<Option<Point>>,
    gate: Mutex<Option<Arc<Gate>>>,
}

/// Blocks a call at a point until the kit opens the gate.
#[derive(Debug)]
pub(crate) struct Gate {
    point: Point,
    reached: Notify,
    opened: Notify,
}

impl Gate {
    pub(crate) fn at(point: Point) -> Arc<Self> {
        let (reached, opened) = (Notify::new(), Notify::new());
        Arc::new(Self {
            point,
            reached,
            opened,
        })
    }

    /// Waits until a call is blocked here.
    pub(crate) async fn reached(&self) {
        self.reached.notified().await;
    }

    /// Unblocks the call.
    pub(crate) fn open(&self) {
        self.opened.notify_one();
    }
}

impl CrashTrigger {
    pub(crate) fn arm(&self, point: Point) {
        *self.armed.lock() = Some(point);
    }

    pub(crate) fn is_armed(&self) -> bool {
        self.armed.lock().is_some()
    }

    /// Sets the gate at which the next matching call blocks; None removes it.
    pub(crate) fn set_gate(&self, gate: Option<Arc<Gate>>) {
        *self.gate.lock() = gate;
    }

    /// Removes and returns the gate, if it is set at `point`.
    fn take_gate(&self, point: Point) -> Option<Arc<Gate>> {
        let mut gate = self.gate.lock();
        gate.take_if(|gate| gate.point == point)
    }

    /// Disarms this crash point. True if it was armed.
    fn trigger(&self, point: Point) -> bool {
        self.armed.lock().take_if(|armed| *armed == point).is_some()
    }
}

/// Wraps one incarnation of the resource manager, and adds crash points and gates to its calls.
pub(crate) struct WatchedManager<M> {
    pub(crate) manager: Arc<M>,
    pub(crate) crash_trigger: Arc<CrashTrigger>,
    pub(crate) prepares: Arc<PrepareCalls>,
    /// Set when a commit was executed.
    pub(crate) committed: Arc<AtomicBool>,
    pub(crate) crashed: watch::Sender<bool>,
}

impl<M> WatchedManager<M> {
    async fn pass(&self, point: Point) {
        if self.crash_trigger.trigger(point) {
            self.crashed.send_replace(true);
            // Never returns: the power is cut.
            pending::<()>().await;
        }
        if let Some(gate) = self.crash_trigger.take_gate(point) {
            gate.reached.notify_one();
            gate.opened.notified().await;
        }
    }
}

// Does not forward `binding_table`, because checks with different simulated folders may use one database.
impl<M: ResourceManager> ResourceManager for WatchedManager<M> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.pass(Point::Before(Call::Prepare)).await;
        let prepared = self
            .prepares
            .run(self.manager.prepare(transaction, operation))
            .await;
        self.pass(Point::After(Call::Prepare)).await;
        prepared
    }

    async fn extend(
        &self,
        transaction: TransactionId,
        redo: Bytes,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.manager.extend(transaction, redo, operation).await
    }

    async fn vote(&self, transaction: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
        self.pass(Point::Before(Call::Vote)).await;
        let voted = self.manager.vote(transaction, redo).await;
        self.pass(Point::After(Call::Vote)).await;
        voted
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.pass(Point::Before(Call::Commit)).await;
        let commit = self.manager.commit(transaction, redo);
        let committed = self.prepares.suspend_blocked_during(commit).await;
        if committed.is_ok() {
            self.committed.store(true, Ordering::SeqCst);
        }
        self.pass(Point::After(Call::Commit)).await;
        committed
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        self.manager.sync().await
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.pass(Point::Before(Call::Abort)).await;
        let aborted = self.manager.abort(transaction, redo).await;
        self.pass(Point::After(Call::Abort)).await;
        aborted
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.pass(Point::Before(Call::Restore)).await;
        let restored = self.manager.restore(transaction, redo).await;
        self.pass(Point::After(Call::Restore)).await;
        restored
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.pass(Point::Before(Call::Prepared)).await;
        let prepared = self.manager.prepared().await;
        self.pass(Point::After(Call::Prepared)).await;
        prepared
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.manager.forget(transactions).await
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        self.manager.settle(transaction, settlement).await
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        self.manager.lock_holders(transaction).await
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        self.manager.shared_journal()
    }

    fn waits_for_locks(&self) -> bool {
        self.manager.waits_for_locks()
    }
}
