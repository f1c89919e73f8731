//! Runs the writer of a journal on a thread, or in a task of a simulation.

use std::future::poll_fn;
use std::io;
use std::thread;
use std::time::Duration;

use tokio::task::{self, yield_now};
use tokio::time::sleep;

use crate::{Step, Writer};

/// The executor for a journal's writer and for other blocking disk work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskExecutor {
    /// On separate threads, for real disks.
    #[default]
    Threads,
    /// In tokio tasks, whose writes block the runtime. For simulated disks: the runtime alone schedules the
    /// work, so a run is reproducible.
    Tasks,
    /// As `Tasks`, with a simulated disk delay before each group, so that a crash can lose records that are
    /// still queued.
    SlowTasks(Duration),
}

/// A running [`Writer`]. It ends when its journal is closed or has failed.
#[derive(Debug)]
pub enum RunningWriter {
    /// On a separate thread.
    Thread(thread::JoinHandle<()>),
    /// In a task of the runtime.
    Task(task::JoinHandle<()>),
}

impl RunningWriter {
    /// Starts the writer. [`DiskExecutor::Tasks`] and [`DiskExecutor::SlowTasks`] require the caller to run
    /// inside a tokio runtime.
    ///
    /// # Errors
    ///
    /// The operating system refuses to start a thread.
    pub fn start(writer: Writer, executor: DiskExecutor) -> io::Result<Self> {
        match executor {
            DiskExecutor::Threads => writer.spawn().map(Self::Thread),
            DiskExecutor::Tasks => Ok(Self::Task(tokio::spawn(run_in_steps(writer, Duration::ZERO)))),
            DiskExecutor::SlowTasks(pause) => Ok(Self::Task(tokio::spawn(run_in_steps(writer, pause)))),
        }
    }

    /// Resolves when the writer has ended. Close the journal first.
    pub async fn ended(self) {
        // Ignores the result: if the writer has panicked, the journal has failed, and already reports the
        // failure.
        match self {
            Self::Thread(thread) => drop(task::spawn_blocking(move || thread.join()).await),
            Self::Task(task) => drop(task.await),
        }
    }
}

async fn run_in_steps(mut writer: Writer, pause: Duration) {
    loop {
        match writer.step() {
            Step::Closed | Step::Failed => return,
            Step::Idle => {
                poll_fn(|context| writer.poll_work(context)).await;
                wait(pause).await;
            }
            Step::Wrote { .. } => wait(pause).await,
            // Yields between two steps, so that other tasks run between two writes.
            Step::Kept | Step::Sealed => yield_now().await,
        }
    }
}

async fn wait(pause: Duration) {
    if pause.is_zero() {
        yield_now().await;
    } else {
        sleep(pause).await;
    }
}
