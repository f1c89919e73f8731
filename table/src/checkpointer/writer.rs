//! The writer of a [`Checkpointer`](crate::Checkpointer)'s checkpoints.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::checkpointer::queue::{CheckpointQueue, Waiter, Work};
use crate::{Table, TableError};

/// Writes the checkpoints for the callers of a [`Checkpointer`](crate::Checkpointer). If the writer is dropped, every waiting caller gets
/// an error.
pub struct CheckpointWriter {
    table: Arc<dyn Table>,
    queue: Arc<CheckpointQueue>,
    /// Stays set if a checkpoint or a callback panics, so that the drop reports a failure (R10).
    is_stepping: bool,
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
        Self {
            table,
            queue,
            is_stepping: false,
        }
    }

    /// Runs the writer on a separate thread until the checkpointer is closed, its last handle is dropped, or a checkpoint fails.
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
        let callers = match self.queue.next_work() {
            Work::Idle => return CheckpointStep::Idle,
            Work::Failed => return CheckpointStep::Failed,
            Work::Closed => return CheckpointStep::Closed,
            Work::Checkpoint(callers) => callers,
        };
        // The checkpoint begins after every caller has applied its changes, so it covers all of them. Later callers wait for
        // the next one.
        self.is_stepping = true;
        match self.table.checkpoint() {
            Ok(()) => {
                let count = callers.len();
                answer(callers, &Ok(()));
                self.is_stepping = false;
                CheckpointStep::Written { callers: count }
            }
            Err(error) => {
                self.is_stepping = false;
                let late = self.queue.fail(&error);
                answer(callers, &Err(error.clone()));
                answer(late, &Err(error));
                CheckpointStep::Failed
            }
        }
    }
}

impl Drop for CheckpointWriter {
    fn drop(&mut self) {
        if self.is_stepping {
            let error = TableError::Failed {
                table: "checkpointed",
                operation: "write a checkpoint",
                reason: "the checkpoint or a callback panicked".into(),
            };
            answer(self.queue.fail(&error), &Err(error));
        }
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
