//! The writer of a [`Checkpointer`](crate::Checkpointer)'s checkpoints.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::checkpointer::queue::{CheckpointQueue, Waiter, Work};
use crate::{Table, TableError};

/// Writes the checkpoints for the callers of a [`Checkpointer`](crate::Checkpointer). If the writer is
/// dropped, every waiting caller gets an error.
pub struct CheckpointWriter {
    table: Arc<dyn Table>,
    queue: Arc<CheckpointQueue>,
}

/// The result of one [`CheckpointWriter::step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckpointStep {
    /// No caller was waiting.
    Idle,
    /// Wrote one checkpoint for all waiting callers.
    Written {
        /// How many callers shared it.
        callers: usize,
    },
    /// This checkpoint or an earlier one has failed. Later steps do nothing.
    Failed,
    /// The checkpointer is closed, and every caller has its answer. Later steps do nothing.
    Closed,
}

impl CheckpointWriter {
    pub(crate) fn new(table: Arc<dyn Table>, queue: Arc<CheckpointQueue>) -> Self {
        Self { table, queue }
    }

    /// Runs the writer on a separate thread until the checkpointer is closed, its last handle is dropped, or
    /// a checkpoint fails.
    ///
    /// # Errors
    ///
    /// The operating system refuses to start a thread. Every waiting caller then gets [`TableError::Closed`].
    pub fn spawn(self) -> io::Result<JoinHandle<()>> {
        std::thread::Builder::new()
            .name("table-checkpoint".to_owned())
            .spawn(move || self.run())
    }

    /// Runs the writer on this thread, as [`spawn`](Self::spawn) does on another.
    pub fn run(mut self) {
        loop {
            match self.step() {
                CheckpointStep::Written { .. } | CheckpointStep::Idle => self.queue.wait_for_work(),
                CheckpointStep::Failed | CheckpointStep::Closed => return,
            }
        }
    }

    /// Writes one checkpoint if a caller waits for it, and runs the callbacks. Waits only for the disk.
    pub fn step(&mut self) -> CheckpointStep {
        let mut callers = match self.queue.next_work() {
            Work::Idle => return CheckpointStep::Idle,
            Work::Failed => return CheckpointStep::Failed,
            Work::Closed => return CheckpointStep::Closed,
            Work::Checkpoint(callers) => callers,
        };
        let count = callers.len();
        let written = catch_unwind(AssertUnwindSafe(|| -> Result<(), TableError> {
            // The checkpoint begins after every caller has applied its changes, so it covers all of them.
            // Later callers wait for the next one.
            self.table.checkpoint()?;
            while let Some(caller) = callers.pop_front() {
                caller.answer(Ok(()));
            }
            Ok(())
        }));
        match written {
            Ok(Ok(())) => CheckpointStep::Written { callers: count },
            Ok(Err(error)) => {
                self.fail(callers, error);
                CheckpointStep::Failed
            }
            Err(panic) => {
                let error = TableError::Failed {
                    table: "checkpointed",
                    operation: "write a checkpoint",
                    reason: "the checkpoint or a callback panicked".into(),
                };
                self.fail(callers, error);
                resume_unwind(panic)
            }
        }
    }

    /// Runs the failure hooks, then answers these callers and the queued ones (R10).
    fn fail(&self, mut callers: VecDeque<Waiter>, error: TableError) {
        callers.extend(self.queue.fail(&error));
        answer(callers, &Err(error));
    }
}

impl Drop for CheckpointWriter {
    fn drop(&mut self) {
        answer(self.queue.abandon(), &Err(TableError::Closed));
    }
}

impl fmt::Debug for CheckpointWriter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("CheckpointWriter").finish_non_exhaustive()
    }
}

fn answer(callers: VecDeque<Waiter>, result: &Result<(), TableError>) {
    for caller in callers {
        caller.answer(result.clone());
    }
}
