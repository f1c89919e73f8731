//! Connections that were closed while they had a prepared XA branch.
//!
//! MariaDB detaches the branch from its connection in two steps. Between the two, an `XA COMMIT` or `XA
//! ROLLBACK` from another connection returns OK, but only removes the branch from the server's list of XA
//! ids, and the rows stay locked. Clients cannot observe the second step, but it directly follows the removal
//! of the connection from the process list. So the participant waits until the connection has left the
//! process list, sleeps for `DETACH_DELAY`, and only then ends the branch from another connection. A stalled
//! server may need longer, so the participant also checks that the rows are unlocked. If they are still
//! locked, it puts the branch back on the list of XA ids, and retries the statement.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::session::Session;

/// How long to wait for the second step. The step takes far less time, unless the server's thread does not
/// get a CPU. Correctness does not depend on this wait, which only avoids retries.
pub(crate) const DETACH_DELAY: Duration = Duration::from_millis(30);

/// Timeout for the server to detach a branch from its closed connection.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The query that lists which of these connections the server has not closed yet. A database user needs no
/// privilege to see its own connections.
pub(crate) fn list_open<'a>(connections: impl IntoIterator<Item = &'a u32>) -> String {
    let numbers: Vec<String> = connections.into_iter().map(u32::to_string).collect();
    format!(
        "select id from information_schema.processlist where id in ({})",
        numbers.join(", ")
    )
}

/// The ids of closed connections from which the server may not have detached the branch yet.
#[derive(Default)]
pub(crate) struct ClosingConnections(Mutex<BTreeSet<u32>>);

impl ClosingConnections {
    /// Adds the connection that `take` removes from its branch. Taking and adding happen under one lock, so a
    /// concurrent call finds the connection either in the branch or in this set.
    pub(crate) fn add(&self, take: impl FnOnce() -> Option<Session>) -> Option<Session> {
        let mut closing = self.lock();
        let session = take()?;
        closing.insert(session.connection_id());
        Some(session)
    }

    pub(crate) fn all(&self) -> BTreeSet<u32> {
        self.lock().clone()
    }

    /// Removes connections that the server has detached from their branches, or for which the wait has timed
    /// out.
    pub(crate) fn remove(&self, closed: &BTreeSet<u32>) {
        self.lock().retain(|connection| !closed.contains(connection));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.0.lock()
    }
}
