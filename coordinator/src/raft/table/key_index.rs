//! Stores the bindings of idempotency keys in the order of their transactions, and finds them through an index
//! in memory.
//!
//! Clients choose their keys at random. Stored under its key, each binding changes another page of sled, which
//! then takes several times the disk, the CPU time and the writes that its bindings need. The `t` entries are
//! in the order of transactions, so they are appended, and expire, a block at a time. So a binding is stored
//! as the value of its `t` entry, without the transaction that the entry's key already has.
//!
//! [`KeyIndex`] hides this from `get` and `apply`: callers read and write `k` keys as the
//! [`layout`](super::layout) describes them. A `scan` returns the entries as they are stored. The index has a
//! hash of the slot and the transaction for each binding, and is rebuilt at every start.
//!
//! Earlier versions look for bindings only under `k`. So bindings move to `t` only at a level that those
//! versions refuse to open. Bindings from before stay under `k` until they change or expire.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use unanimo_core::mutants::{self, Mutant};
use unanimo_core::table::{Level, Settings};
use unanimo_table::{Batch, Entry, Table, TableError};

use super::layout::{BINDINGS, KEYS_BY_TRANSACTION, for_each_entry};

/// How an encoded binding begins: with the tag and the length of its transaction.
const TRANSACTION_FIELD: [u8; 2] = [0x0A, 16];

/// A transaction id, as keys and encoded bindings have it.
type Transaction = [u8; 16];

/// A decision table whose bindings are stored by transaction.
pub(in crate::raft) struct KeyIndex {
    base: Arc<dyn Table>,
    /// Has every binding that is stored under `t`. While a batch is applied, it has the old and the new ones.
    locations: RwLock<BTreeSet<(u64, Transaction)>>,
    /// Keyed at random, so that no client can make its keys collide.
    hasher: RandomState,
    stores_by_transaction: AtomicBool,
    /// Whether any binding may be stored under `k`. If none is, the lookup of a new key reads only memory.
    has_stored_by_key: AtomicBool,
    /// Held while a batch is applied.
    applying: Mutex<()>,
}

impl KeyIndex {
    /// Reads all `t` entries. After this call only the new table may change `base`.
    pub(in crate::raft) fn open(base: Arc<dyn Table>) -> Result<Self, TableError> {
        let (hasher, mut locations, mut has_stored_by_key) = (RandomState::new(), Vec::new(), false);
        for_each_entry(&*base, KEYS_BY_TRANSACTION, |key, value| {
            match split(&key).filter(|_| !value.is_empty()) {
                Some((transaction, slot)) => locations.push((hasher.hash_one(slot), *transaction)),
                None => has_stored_by_key = true,
            }
            Ok::<_, TableError>(())
        })?;
        if mutants::is_on(Mutant::F7) {
            locations.clear();
        }
        Ok(Self {
            base,
            locations: RwLock::new(locations.into_iter().collect()),
            hasher,
            stores_by_transaction: AtomicBool::new(false),
            has_stored_by_key: AtomicBool::new(has_stored_by_key),
            applying: Mutex::new(()),
        })
    }

    /// To be called with the settings that the next batches belong to.
    pub(in crate::raft) fn follow(&self, settings: Option<Settings>) {
        // The first level that no version without this module supports.
        let is_allowed = settings.is_some_and(|settings| settings.level >= Level::ANSWERS);
        self.stores_by_transaction.store(is_allowed, Ordering::Relaxed);
    }

    fn transactions_of(&self, slot: &[u8]) -> Vec<Transaction> {
        let hash = self.hasher.hash_one(slot);
        let locations = self.locations.read();
        let found = locations.range((hash, [0; 16])..=(hash, [0xFF; 16]));
        found.map(|(_, transaction)| *transaction).collect()
    }

    fn find(&self, slot: &[u8], candidates: &[Transaction]) -> Result<Option<Vec<u8>>, TableError> {
        for transaction in candidates {
            let stored = self.base.get(&index_key(transaction, slot))?;
            if let Some(binding) = stored.and_then(|stored| restore(transaction, &stored)) {
                return Ok(Some(binding));
            }
        }
        Ok(None)
    }
}

impl Table for KeyIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        let Some(slot) = key.strip_prefix(BINDINGS.0) else {
            return self.base.get(key);
        };
        // Read before the index, because a binding may move from `k` to `t`, but not back.
        if self.has_stored_by_key.load(Ordering::SeqCst)
            && let Some(binding) = self.base.get(key)?
        {
            return Ok(Some(binding));
        }
        let candidates = self.transactions_of(slot);
        let found = self.find(slot, &candidates)?;
        if found.is_some() || candidates.is_empty() {
            return Ok(found);
        }
        // A batch may have passed the key to another transaction between the two reads.
        let _unchanged = self.applying.lock();
        self.find(slot, &self.transactions_of(slot))
    }

    fn apply(&self, mut batch: Batch) -> Result<(), TableError> {
        let _applying = self.applying.lock();
        let is_moving = self.stores_by_transaction.load(Ordering::Relaxed);
        let (mut moves, mut added, mut removed) = (Vec::new(), Vec::new(), Vec::new());
        for (key, value) in batch.changes() {
            if let (Some(slot), Some(binding)) = (key.strip_prefix(BINDINGS.0), value) {
                match strip(binding).filter(|_| is_moving) {
                    Some((transaction, rest)) => {
                        added.push((self.hasher.hash_one(slot), *transaction));
                        moves.push((key.to_vec(), index_key(transaction, slot), rest.to_vec()));
                    }
                    None => self.has_stored_by_key.store(true, Ordering::SeqCst),
                }
            } else if let (Some((transaction, slot)), None) = (split(key), value) {
                removed.push((self.hasher.hash_one(slot), *transaction));
            }
        }
        for (from, to, value) in moves {
            batch.remove(from).put(to, value);
        }
        let locations = || self.locations.write();
        locations().extend(added);
        self.base.apply(batch)?;
        let mut locations = locations();
        for location in &removed {
            locations.remove(location);
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        self.base.scan(from, until, limit)
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.base.checkpoint()
    }
}

fn index_key(transaction: &Transaction, slot: &[u8]) -> Vec<u8> {
    [KEYS_BY_TRANSACTION.0, transaction, slot].concat()
}

/// The transaction and the slot in a `t` key. None for any other key.
pub(in crate::raft) fn split(key: &[u8]) -> Option<(&Transaction, &[u8])> {
    key.strip_prefix(KEYS_BY_TRANSACTION.0)?.split_first_chunk()
}

/// Splits an encoded binding into its transaction and the other fields, among which is always the hash.
fn strip(binding: &[u8]) -> Option<(&Transaction, &[u8])> {
    let parts = binding.strip_prefix(&TRANSACTION_FIELD)?.split_first_chunk();
    parts.filter(|(_, rest)| !rest.is_empty())
}

/// The encoded binding in the value of a `t` entry. None if the binding is stored under `k`.
pub(super) fn restore(transaction: &Transaction, stored: &[u8]) -> Option<Vec<u8>> {
    (!stored.is_empty()).then(|| [&TRANSACTION_FIELD[..], transaction, stored].concat())
}
