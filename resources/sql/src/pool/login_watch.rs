//! Remembers whether a pool can log in. Open connections keep working with a stale password, and would hide
//! that it cannot.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use unanimo_values::error_chain;

use super::idle_connections::IdleConnections;

/// Watches the logins of one pool.
#[derive(Debug, Default)]
pub(super) struct LoginWatch {
    has_failed: AtomicBool,
    /// Whether an error was logged since the last success. A cancelled login counts as failed, but logs no
    /// error.
    has_logged: AtomicBool,
}

/// Drop guard: records the result of a login, also if the caller's timeout cancels it.
struct LoginGuard<'a> {
    watch: &'a LoginWatch,
    has_failed: bool,
}

impl Drop for LoginGuard<'_> {
    fn drop(&mut self) {
        self.watch.has_failed.store(self.has_failed, Ordering::Relaxed);
    }
}

impl LoginWatch {
    /// Runs a login, and records its result. Logs the first of consecutive failures, because open connections
    /// may hide them from callers.
    ///
    /// # Errors
    ///
    /// The error of the login.
    pub(super) async fn record<C, E: Error>(
        &self,
        login: impl Future<Output = Result<C, E>>,
    ) -> Result<C, E> {
        let mut guard = LoginGuard {
            watch: self,
            has_failed: true,
        };
        let connection = login.await.inspect_err(|error| {
            if !self.has_logged.swap(true, Ordering::Relaxed) {
                tracing::warn!(error = error_chain(error), "cannot open a database connection");
            }
        })?;
        self.has_logged.store(false, Ordering::Relaxed);
        guard.has_failed = false;
        drop(guard);
        Ok(connection)
    }

    /// Whether the most recently ended login has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Probes with `login` if the pool has no connection, and its latest login has failed.
    ///
    /// # Errors
    ///
    /// The error of the probe: the pool is locked out.
    pub(super) async fn check<I, C, E: Error>(
        &self,
        idle: &Arc<IdleConnections<I>>,
        login: impl Future<Output = Result<C, E>>,
    ) -> Result<(), E> {
        if self.has_failed() && idle.is_pool_empty() {
            self.record(login).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fmt;
    use std::future::{pending, ready};

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_login_counts_as_failed_once_it_is_cancelled() {
        let (watch, idle) = (LoginWatch::default(), Arc::<IdleConnections<()>>::default());
        let check = |probe: fmt::Result| watch.check(&idle, ready(probe));
        let mut slow = Box::pin(watch.record(pending::<fmt::Result>()));
        assert_eq!(slow.as_mut().now_or_never(), None);
        assert_eq!(check(Err(fmt::Error)).await, Ok(()));
        drop(slow);
        assert_eq!(check(Err(fmt::Error)).await, Err(fmt::Error));
        // After a successful probe, `check` stops probing.
        assert_eq!(check(Ok(())).await, Ok(()));
        assert_eq!(check(Err(fmt::Error)).await, Ok(()));
    }

    #[tokio::test]
    async fn the_first_login_error_is_logged_even_after_a_cancelled_login() {
        let watch = LoginWatch::default();
        assert_eq!(watch.record(pending::<fmt::Result>()).now_or_never(), None);
        let error = Err(fmt::Error);
        for (login, is_logged) in [(error, true), (error, false), (Ok(()), false), (error, true)] {
            let had_logged = watch.has_logged.load(Ordering::Relaxed);
            assert_eq!(watch.record(ready(login)).await, login);
            assert_eq!(!had_logged && watch.has_logged.load(Ordering::Relaxed), is_logged);
        }
    }
}
