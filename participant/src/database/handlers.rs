//! Passes the queries of a service's request handler to the SQL transaction of its branch.
//!
//! The participant calls the resource manager in the order of the branch's operations, and passes only bytes.
//! So a handler joins with a ticket as its operation, and its queries wait here until the resource manager
//! receives that ticket.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use unanimo_core::{Cause, Reason};

/// Prefix of a ticket. No JSON text begins with these bytes, so a JSON operation is never mistaken for a
/// ticket.
const TICKET: &[u8] = b"\0unanimo handler ";

/// Waiting queries, by their ticket.
pub struct Handlers<Q>(Mutex<HashMap<Bytes, Q>>);

/// Drop guard: removes the waiting queries.
pub struct Ticket<'a, Q> {
    /// The ticket's bytes, which the handler has to pass to `Enlistment::join` as its operation.
    pub operation: Bytes,
    handlers: &'a Handlers<Q>,
}

/// Whether an operation is a ticket.
pub fn is_ticket(operation: &[u8]) -> bool {
    operation.starts_with(TICKET)
}

impl<Q> Default for Handlers<Q> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Q> Handlers<Q> {
    /// Adds the queries of one call.
    pub fn insert(&self, queries: Q) -> Ticket<'_, Q> {
        // Random, so that an initiator cannot guess the ticket of another initiator's call.
        let number: [u8; 16] = rand::random();
        let operation = Bytes::from([TICKET, &number].concat());
        self.lock().insert(operation.clone(), queries);
        Ticket {
            operation,
            handlers: self,
        }
    }

    /// Takes the queries.
    ///
    /// # Errors
    ///
    /// The reason for a No, if the call has ended.
    pub fn take(&self, operation: &Bytes) -> Result<Q, Reason> {
        let ended = || {
            Reason::new(
                Cause::WorkLost,
                "the application call ended before its queries ran",
            )
        };
        self.lock().remove(operation).ok_or_else(ended)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, Q>> {
        self.0.lock()
    }
}

impl<Q> Drop for Ticket<'_, Q> {
    fn drop(&mut self) {
        self.handlers.lock().remove(&self.operation);
    }
}
