//! Blocking work, on tokio's blocking pool or, in simulations, inside the calling task.

use std::io;

use unanimo_journal::DiskExecutor;

pub(super) async fn run<T: Send + 'static>(
    background: DiskExecutor,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    match background {
        DiskExecutor::Threads => tokio::task::spawn_blocking(work).await.map_err(io::Error::other),
        DiskExecutor::Tasks | DiskExecutor::SlowTasks(_) => Ok(work()),
    }
}
