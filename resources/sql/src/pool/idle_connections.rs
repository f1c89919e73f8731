//! The idle connections of a pool.
//!
//! After a failure of the server's machine, each idle connection would make one call time out. TCP keepalives
//! are slow to detect the failure, and not every driver has them. So a connection that was idle for some time
//! is probed before it is reused.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

const PROBE_AFTER: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum wait for a connection in use after a failed login.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);

/// A stack of idle connections. Last in, first out, so that the same few connections are reused, and the
/// others stay idle.
///
/// The pool and each connection in use must own one `Arc` of it.
#[derive(Debug)]
pub(super) struct IdleConnections<C> {
    stack: Mutex<IdleStack<C>>,
    pushed: Notify,
}

#[derive(Debug)]
struct IdleStack<C> {
    connections: Vec<(C, Instant)>,
    last_push: Option<Instant>,
}

impl<C> Default for IdleConnections<C> {
    fn default() -> Self {
        Self {
            stack: Mutex::new(IdleStack {
                connections: Vec::new(),
                last_push: None,
            }),
            pushed: Notify::new(),
        }
    }
}

impl<C> IdleConnections<C> {
    /// Adds a connection.
    pub(super) fn push(&self, connection: C) {
        let (mut stack, now) = (self.lock(), Instant::now());
        stack.connections.push((connection, now));
        stack.last_push = Some(now);
        drop(stack);
        self.pushed.notify_one();
    }

    /// Takes the most recent connection that `is_closed` does not reject, with the time that it was idle.
    ///
    /// `probe` returns its connection if the server answers on it. `within` caps the probe's timeout. If the
    /// probe fails or times out, the probed connection is closed, and so are those that have been idle for
    /// longer.
    pub(super) async fn take<F: Future<Output = Option<C>>>(
        &self,
        within: Duration,
        is_closed: impl Fn(&C) -> bool,
        probe: impl FnOnce(C) -> F,
    ) -> Option<(C, Duration)> {
        let (connection, since) = self.pop_open(is_closed)?;
        let idle_time = since.elapsed();
        if idle_time < PROBE_AFTER {
            return Some((connection, idle_time));
        }
        // Boxed, because the probe would otherwise enlarge the future of every statement, even when no probe
        // runs.
        let probed = Box::pin(timeout(PROBE_TIMEOUT.min(within), probe(connection))).await;
        let Ok(Some(connection)) = probed else {
            self.lock().connections.retain(|(_, other)| *other > since);
            return None;
        };
        Some((connection, idle_time))
    }

    /// Waits briefly for a connection that is in use. A pool calls this after a failed login, because its
    /// open connections still work with a stale password or CA file. Leaves half of `within` to the caller.
    pub(super) async fn take_released(
        self: &Arc<Self>,
        within: Duration,
        is_closed: impl Fn(&C) -> bool,
    ) -> Option<C> {
        // Without a recent release the server may be down, and the wait would only delay the error.
        if self.lock().last_push?.elapsed() > RELEASE_TIMEOUT {
            return None;
        }
        let released = async {
            while !self.is_pool_empty() {
                let mut pushed = pin!(self.pushed.notified());
                // Subscribed before the check, so that no notification is missed.
                pushed.as_mut().enable();
                if let Some((connection, _)) = self.pop_open(&is_closed) {
                    return Some(connection);
                }
                pushed.await;
            }
            None
        };
        // Boxed for the same reason as the probe.
        Box::pin(timeout(RELEASE_TIMEOUT.min(within / 2), released))
            .await
            .ok()?
    }

    /// Closes all connections.
    pub(super) fn clear(&self) {
        let connections = std::mem::take(&mut self.lock().connections);
        // Dropped after the lock is released, because closing connections takes time.
        drop(connections);
    }

    /// Whether no connection is idle.
    pub(super) fn is_empty(&self) -> bool {
        self.lock().connections.is_empty()
    }

    /// Whether the pool has no connection, idle or in use.
    pub(super) fn is_pool_empty(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == 1 && self.is_empty()
    }

    fn pop_open(&self, is_closed: impl Fn(&C) -> bool) -> Option<(C, Instant)> {
        std::iter::from_fn(|| self.lock().connections.pop()).find(|(one, _)| !is_closed(one))
    }

    fn lock(&self) -> MutexGuard<'_, IdleStack<C>> {
        self.stack.lock()
    }
}

/// The size of a pool for a configured value: at least one connection, and few enough that sums cannot
/// overflow. The maximum exceeds the servers' connection limits.
#[must_use]
pub fn pool_size(configured: usize) -> usize {
    configured.clamp(1, 1 << 20)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_waits_briefly_and_only_while_connections_are_released() {
        let (idle, begun) = (Arc::new(IdleConnections::default()), Instant::now());
        let take = async || {
            (
                idle.take_released(Duration::MAX, |one| *one == "closed").await,
                begun.elapsed().as_millis(),
            )
        };
        idle.push("closed");
        idle.clear();
        assert_eq!(take().await, (None, 0));
        let lease = Arc::clone(&idle);
        let release = async {
            sleep(Duration::from_millis(100)).await;
            lease.push("released");
            lease.push("closed");
        };
        assert_eq!(
            tokio::join!(biased; take(), take(), release),
            ((Some("released"), 100), (None, 500), ())
        );
        sleep(RELEASE_TIMEOUT).await;
        assert_eq!(take().await, (None, 1000));
    }
}
