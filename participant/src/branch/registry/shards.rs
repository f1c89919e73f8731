//! Sharded map of the branches in memory, with a lock for each shard.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use unanimo_core::TransactionId;

use crate::StopReason;
use crate::branch::entry::Entry;
use crate::lifecycle::Lifecycle;

/// Number of locks. A lookup in the branch table may read the disk, and blocks one shard only.
const SHARDS: usize = 64;

/// Entries are boxed, because a `BTreeMap` moves its values on insertion and removal.
pub(super) type Shard = BTreeMap<TransactionId, Box<Entry>>;

pub(super) struct Shards {
    shards: Vec<Mutex<Shard>>,
    lifecycle: Arc<Lifecycle>,
}

impl Shards {
    pub(super) fn new(lifecycle: Arc<Lifecycle>) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            lifecycle,
        }
    }

    pub(super) fn lock(&self, transaction: TransactionId) -> MutexGuard<'_, Shard> {
        // The low bits of an id are random.
        let index = (transaction.as_u128() % SHARDS as u128) as usize;
        self.lock_or_stop(&self.shards[index])
    }

    /// Locks the shards in sequence.
    pub(super) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        self.shards.iter().map(|shard| self.lock_or_stop(shard))
    }

    fn lock_or_stop<'a>(&self, shard: &'a Mutex<Shard>) -> MutexGuard<'a, Shard> {
        shard.lock().unwrap_or_else(|poisoned| {
            // An assertion failed while a branch changed, so its state is unknown.
            self.lifecycle.stop(StopReason::Broken);
            poisoned.into_inner()
        })
    }
}
