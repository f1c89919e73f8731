//! openraft's runtime: tokio, with every task watched for panics.
//!
//! openraft does not watch all of its tasks: a leader whose replication to a follower has panicked keeps
//! leading, and that follower never catches up. So a panic stops the node that started the task. It does not
//! end the process, which may run several nodes in simulations and tests.

use std::future::Future;
use std::io;
use std::time::Duration;

use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, OptionalSend};
use unanimo_journal::DiskExecutor;

use crate::raft::failure::NodeFailure;

tokio::task_local! {
    /// The node that the current task belongs to. Tasks that it spawns inherit it.
    static NODE: NodeFailure;
}

/// Assigns all tasks that `start` spawns to a node.
pub(in crate::raft) async fn spawn_for<T>(node: NodeFailure, start: impl Future<Output = T>) -> T {
    NODE.scope(node, start).await
}

#[derive(Debug)]
pub(crate) struct RaftRuntime(TokioRuntime);

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match NODE.try_with(NodeFailure::clone) {
            Ok(node) => {
                let watched = node.supervise("a task of openraft", future);
                TokioRuntime::spawn(NODE.scope(node, watched))
            }
            // A task that a gRPC call spawns needs no watcher: if the task panics, that call fails.
            Err(_) => TokioRuntime::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

/// Runs blocking work on tokio's blocking pool or, in simulations, inside the calling task.
pub(in crate::raft) async fn run_blocking<T: Send + 'static>(
    background: DiskExecutor,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    match background {
        DiskExecutor::Threads => tokio::task::spawn_blocking(work).await.map_err(io::Error::other),
        DiskExecutor::Tasks | DiskExecutor::SlowTasks(_) => Ok(work()),
    }
}
