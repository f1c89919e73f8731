//! The background task that writes the changes of a [`WriteBackTable`](crate::WriteBackTable) to its base
//! table.

use std::fmt;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::TableError;
use crate::write_back::state::{WriteBack, WriterAccess};

/// Maximum interval between write-backs. Most short-lived values are overwritten within it, and need not be
/// written.
const WRITE_BACK_INTERVAL: Duration = Duration::from_millis(500);

/// How long written-back changes may wait for a checkpoint. The interval is long because the syncs of
/// checkpoints compete with those of the owner's log. After a crash the owner replays the changes since the
/// last checkpoint, which takes much less time than the original work.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// Writes the changes of a [`WriteBackTable`](crate::WriteBackTable) to its base table, on a separate thread
/// ([`spawn`](Self::spawn)) or step by step in a simulation. Ends when the table is dropped or has failed.
pub struct BackgroundWriter {
    access: WriterAccess,
    woken: Receiver<()>,
}

/// The result of one [`BackgroundWriter::step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteBackStep {
    /// There was nothing to write.
    Idle,
    /// Wrote all changes to the base table.
    Written {
        /// The number of changed keys.
        keys: usize,
    },
    /// The base table has failed. Later steps do nothing.
    Failed,
    /// The table was dropped. Later steps do nothing.
    Closed,
}

impl BackgroundWriter {
    pub(crate) fn new(access: WriterAccess, woken: Receiver<()>) -> Self {
        Self { access, woken }
    }

    /// Runs the writer on a separate thread. It writes back large memtables immediately and others every half
    /// second, and writes a checkpoint every five seconds, if anything has changed.
    ///
    /// # Errors
    ///
    /// The operating system refuses to start a thread.
    pub fn spawn(self) -> io::Result<JoinHandle<()>> {
        std::thread::Builder::new()
            .name("table-write-back".to_owned())
            .spawn(move || self.run())
    }

    /// Runs the writer on this thread, as [`spawn`](Self::spawn) does on another.
    pub fn run(mut self) {
        let mut uncovered_since = None;
        while self.woken.recv_timeout(WRITE_BACK_INTERVAL) != Err(RecvTimeoutError::Disconnected) {
            match self.step() {
                WriteBackStep::Idle => {}
                WriteBackStep::Written { .. } => _ = uncovered_since.get_or_insert_with(Instant::now),
                WriteBackStep::Failed | WriteBackStep::Closed => return,
            }
            if uncovered_since.is_some_and(|since| since.elapsed() >= CHECKPOINT_INTERVAL) {
                uncovered_since = None;
                // If the checkpoint fails, the next step returns `Failed`.
                let _ = self.with_table(WriteBack::checkpoint);
            }
        }
    }

    /// Writes back the current memtable. Waits only for the base table.
    pub fn step(&mut self) -> WriteBackStep {
        match self.with_table(WriteBack::write_back) {
            None => WriteBackStep::Closed,
            Some(Ok(0)) => WriteBackStep::Idle,
            Some(Ok(keys)) => WriteBackStep::Written { keys },
            Some(Err(_)) => WriteBackStep::Failed,
        }
    }

    /// Calls `work` with the table; `None` if the table was dropped.
    fn with_table<T>(
        &self,
        work: impl FnOnce(&WriteBack) -> Result<T, TableError>,
    ) -> Option<Result<T, TableError>> {
        let access = self.access.lock();
        // Dropped before the lock is released, so that this is never the last reference to the table.
        let table = access.upgrade()?;
        Some(work(&table))
    }
}

impl fmt::Debug for BackgroundWriter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("BackgroundWriter").finish_non_exhaustive()
    }
}
