//! Request coalescing (single flight) per idempotency key, within a process. Duplicates wait without a
//! database connection, and get the first request's response from memory.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Mutex as AsyncMutex;

use crate::identity::KeyId;
use crate::response::StoredResponse;

/// A lock for each key with requests in progress.
#[derive(Default)]
pub(crate) struct RequestLocks(Mutex<HashMap<KeyId, LockEntry>>);

/// The committed response of a key, once there is one. The request that is being handled holds the mutex.
type OutcomeSlot = AsyncMutex<Option<Arc<StoredResponse>>>;

#[derive(Default)]
struct LockEntry {
    /// Reference count: the entry is removed when its last request ends.
    requests: usize,
    outcome: Arc<OutcomeSlot>,
}

/// A request's reference to the lock of its key, and to the outcome that it protects.
pub(crate) struct RequestLock<'a> {
    locks: &'a RequestLocks,
    id: KeyId,
    pub(crate) outcome: Arc<OutcomeSlot>,
}

impl RequestLocks {
    pub(crate) fn of_key(&self, id: KeyId) -> RequestLock<'_> {
        let mut keys = self.keys();
        let key = keys.entry(id).or_default();
        key.requests += 1;
        RequestLock {
            locks: self,
            id,
            outcome: Arc::clone(&key.outcome),
        }
    }

    fn keys(&self) -> MutexGuard<'_, HashMap<KeyId, LockEntry>> {
        self.0.lock()
    }
}

impl Drop for RequestLock<'_> {
    fn drop(&mut self) {
        let mut keys = self.locks.keys();
        if let Some(key) = keys.get_mut(&self.id) {
            key.requests -= 1;
            if key.requests == 0 {
                keys.remove(&self.id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_forgotten_with_its_last_request() {
        let locks = RequestLocks::default();
        let (first, second) = (locks.of_key([1; 16]), locks.of_key([1; 16]));
        assert!(Arc::ptr_eq(&first.outcome, &second.outcome));
        let held = first.outcome.try_lock().unwrap();
        assert!(second.outcome.try_lock().is_err());
        drop(held);
        drop(first);
        assert_eq!(locks.keys().len(), 1);
        drop(second);
        assert!(locks.keys().is_empty());
    }
}
