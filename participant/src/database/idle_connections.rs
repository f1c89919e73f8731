//! The idle connections of a pool.
//!
//! After a failure of the server's machine, each idle connection would make one call time out. TCP keepalives are slow to detect the
//! failure, and not every driver has them. So a connection that was idle for some time is probed before it is reused.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout};

const PROBE_AFTER: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A stack of idle connections. Last in, first out, so that the same few connections are reused, and the others stay idle.
#[derive(Debug)]
pub struct IdleConnections<C>(Mutex<Vec<(C, Instant)>>);

impl<C> Default for IdleConnections<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<C> IdleConnections<C> {
    /// Adds a connection.
    pub fn push(&self, connection: C) {
        self.lock().push((connection, Instant::now()));
    }

    /// Takes the most recent connection that `is_closed` does not reject, with the time that it was idle.
    ///
    /// `probe` returns its connection if the server answers on it. `within` caps the probe's timeout. If the probe fails or times out, the
    /// probed connection is closed, and so are those that have been idle for longer.
    pub async fn take<F: Future<Output = Option<C>>>(
        &self,
        within: Duration,
        is_closed: impl Fn(&C) -> bool,
        probe: impl FnOnce(C) -> F,
    ) -> Option<(C, Duration)> {
        let (connection, since) =
            std::iter::from_fn(|| self.lock().pop()).find(|(one, _)| !is_closed(one))?;
        let idle_time = since.elapsed();
        if idle_time < PROBE_AFTER {
            return Some((connection, idle_time));
        }
        // Boxed, because the probe would otherwise enlarge the future of every statement, even when no probe runs.
        let probed = Box::pin(timeout(PROBE_TIMEOUT.min(within), probe(connection))).await;
        let Ok(Some(connection)) = probed else {
            self.lock().retain(|(_, other)| *other > since);
            return None;
        };
        Some((connection, idle_time))
    }

    /// Closes all connections.
    pub fn clear(&self) {
        let connections = std::mem::take(&mut *self.lock());
        // Dropped after the lock is released, because closing connections takes time.
        drop(connections);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(C, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
