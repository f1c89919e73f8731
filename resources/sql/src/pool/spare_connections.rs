//! The idle connections that a process closes when the server reaches its connection limit.
//!
//! After a peak, idle connections for operations may take all of the server's slots. A decision that needs a
//! new connection would then wait until another client disconnects, and its promise would keep its locks or
//! its reserved resources.

use std::sync::Arc;

use parking_lot::Mutex;

use super::idle_connections::IdleConnections;

/// Closes the idle connections of one pool, whatever its driver.
type CloseIdle = Box<dyn Fn() + Send>;

/// The idle connections of the pools for operations and holds.
#[derive(Default)]
pub(super) struct SpareConnections(Mutex<Vec<CloseIdle>>);

impl SpareConnections {
    /// Adds the idle connections of a pool.
    pub(super) fn add<C: Send + 'static>(&self, idle: &Arc<IdleConnections<C>>) {
        // Weak, because `IdleConnections` counts each strong reference as a connection in use.
        let idle = Arc::downgrade(idle);
        let close = move || {
            if let Some(idle) = idle.upgrade() {
                idle.clear();
            }
        };
        let mut pools = self.0.lock();
        pools.push(Box::new(close));
    }

    /// Closes the connections that are idle at this moment.
    pub(super) fn close(&self) {
        for close in self.0.lock().iter() {
            close();
        }
    }
}
