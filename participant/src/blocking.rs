//! Blocking work of the participant. A panic in that work propagates to the caller.

use crate::DiskExecutor;

/// Runs blocking work on tokio's blocking pool, or in place in a simulation.
pub(crate) async fn run_blocking<T: Send + 'static>(
    disk_executor: DiskExecutor,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match disk_executor {
        DiskExecutor::Threads => on_blocking_thread(work).await,
        DiskExecutor::Tasks | DiskExecutor::SlowTasks(_) => work(),
    }
}

/// Runs blocking work on tokio's blocking pool, and propagates its panic. If the runtime is shutting down and
/// refuses the work, this future stays pending until the runtime drops it.
pub(crate) async fn on_blocking_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => std::future::pending().await,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    /// Reports the end of the task that owns it, and whether that was a panic.
    struct EndReporter(mpsc::Sender<bool>);

    impl Drop for EndReporter {
        fn drop(&mut self) {
            let _ = self.0.send(thread::panicking());
        }
    }

    #[test]
    fn blocking_work_that_a_stopping_runtime_refuses_does_not_panic() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .unwrap();
        let (begun, has_begun) = mpsc::channel();
        let (resume, resumed) = mpsc::channel::<()>();
        let (ended, has_ended) = mpsc::channel();
        runtime.spawn(async move {
            let _ends = EndReporter(ended);
            begun.send(()).unwrap();
            // The worker blocks here while the runtime shuts down.
            resumed.recv().unwrap();
            run_blocking(DiskExecutor::Threads, || ()).await;
        });
        has_begun.recv().unwrap();
        runtime.shutdown_background();
        resume.send(()).unwrap();
        assert!(!has_ended.recv().unwrap(), "the task panicked");
    }

    #[tokio::test]
    #[should_panic(expected = "on a thread of its own")]
    async fn a_panic_of_blocking_work_reaches_its_caller() {
        run_blocking(DiskExecutor::Threads, || panic!("on a thread of its own")).await;
    }
}
