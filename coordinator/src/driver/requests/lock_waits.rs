//! Reports of lock waits, in which the leader looks for [deadlocks](unanimo_core::deadlock).

use parking_lot::Mutex;
use tokio::time::Instant;
use unanimo_core::TransactionId;
use unanimo_core::deadlock::{LockWait, Reporter, WaitGraph};

use crate::driver::Driver;

pub(in crate::driver) struct LockWaits {
    graph: Mutex<WaitGraph>,
    origin: Instant,
}

impl LockWaits {
    pub(in crate::driver) fn new() -> Self {
        Self {
            graph: Mutex::default(),
            origin: Instant::now(),
        }
    }
}

impl Driver {
    /// Returns the waiters that have to give up.
    pub(crate) fn report_waits(&self, reporter: Reporter, waits: Vec<LockWait>) -> Vec<TransactionId> {
        let LockWaits { graph, origin } = &self.requests.lock_waits;
        let mut graph = graph.lock();
        graph.report(reporter, waits, origin.elapsed())
    }
}
