//! The parts of the table that are also kept in memory.
//!
//! Every message to a participant needs its registration, and every decision needs the registrations of its
//! members. [`RegistrationCache`] is a read-through cache with at most one entry for each participant. Once a
//! change has been acknowledged to its proposer, the cache never returns the earlier value.
//!
//! Some commands of operators read whole lists when they are applied. Scanning the table for them would wait
//! for a write-back of the memtable, and delay every decision. So [`OperatorLists`] has these lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use unanimo_core::ParticipantId;
use unanimo_core::access::SerialNumber;
use unanimo_core::table::{AuditEntry, AuditId, CommandOutcome, RegistryEntry, Revocation};
use unanimo_table::Table;

use super::layout::{self, ReadTableError};

#[derive(Default)]
pub(in crate::raft) struct RegistrationCache {
    cached: RwLock<CachedRegistrations>,
}

#[derive(Default)]
struct CachedRegistrations {
    registrations: BTreeMap<ParticipantId, Arc<RegistryEntry>>,
    /// Counts updates, so that a read that raced with an update is not cached.
    version: u64,
}

impl RegistrationCache {
    /// The registration from the cache, or else from the table.
    pub(in crate::raft) fn get(
        &self,
        table: &dyn Table,
        participant: &ParticipantId,
    ) -> Result<Option<Arc<RegistryEntry>>, ReadTableError> {
        let version = {
            let cached = self.read();
            if let Some(registration) = cached.registrations.get(participant) {
                return Ok(Some(Arc::clone(registration)));
            }
            cached.version
        };
        let found = layout::registration(table, participant)?.map(Arc::new);
        if let Some(registration) = &found {
            let mut cached = self.write();
            // After a concurrent update, the read value may be stale.
            if cached.version == version {
                cached
                    .registrations
                    .insert(participant.clone(), Arc::clone(registration));
            }
        }
        Ok(found)
    }

    /// Caches registrations that were just written to the table.
    pub(in crate::raft) fn update(&self, registrations: Vec<(ParticipantId, RegistryEntry)>) {
        if registrations.is_empty() {
            return;
        }
        let mut cached = self.write();
        cached.version += 1;
        let registrations = registrations.into_iter();
        cached
            .registrations
            .extend(registrations.map(|(participant, registration)| (participant, Arc::new(registration))));
    }

    /// To be called after the contents of the table are replaced.
    pub(in crate::raft) fn clear(&self) {
        let mut cached = self.write();
        cached.version += 1;
        cached.registrations.clear();
    }

    fn read(&self) -> RwLockReadGuard<'_, CachedRegistrations> {
        self.cached.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, CachedRegistrations> {
        self.cached.write()
    }
}

/// The revoked certificates and the ids of the audit trail. Clones are cheap (copy-on-write).
#[derive(Clone)]
pub(in crate::raft) struct OperatorLists {
    pub(super) revoked: Arc<BTreeMap<SerialNumber, Revocation>>,
    pub(super) audited: Arc<BTreeSet<AuditId>>,
}

impl OperatorLists {
    /// Reads the lists from the table, at the start and after a snapshot has replaced it.
    pub(in crate::raft) fn read(table: &dyn Table) -> Result<Self, ReadTableError> {
        let trail = layout::audit_trail(table)?;
        Ok(Self {
            revoked: Arc::new(layout::revoked(table)?),
            audited: Arc::new(trail.iter().map(AuditEntry::id).collect()),
        })
    }

    pub(in crate::raft) fn revoked(&self) -> BTreeMap<SerialNumber, Revocation> {
        (*self.revoked).clone()
    }

    pub(in crate::raft) fn is_revoked(&self, serial: &str) -> bool {
        self.revoked.contains_key(serial)
    }

    /// The ids of the audit entries with this outcome.
    pub(in crate::raft) fn audited(&self, outcome: CommandOutcome) -> BTreeSet<AuditId> {
        let entries = self.audited.iter().filter(|id| id.outcome == outcome);
        entries.copied().collect()
    }
}

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;
    use unanimo_core::table::{Addresses, Witness};
    use unanimo_core::{Generation, Position};
    use unanimo_proto::storage::encode_registration;
    use unanimo_table::{Batch, Entry, MemoryTable, TableError};

    use super::*;

    /// Runs a hook between a read of the table and its return.
    struct InterruptedTable {
        table: MemoryTable,
        after_read: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    }

    impl Table for InterruptedTable {
        fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
            let value = self.table.get(key);
            let hook = self.after_read.lock().take();
            hook.into_iter().for_each(|hook| hook());
            value
        }

        fn apply(&self, batch: Batch) -> Result<(), TableError> {
            self.table.apply(batch)
        }

        fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
            self.table.scan(from, until, limit)
        }

        fn checkpoint(&self) -> Result<(), TableError> {
            self.table.checkpoint()
        }
    }

    fn registration(position: u64) -> RegistryEntry {
        RegistryEntry {
            addresses: Addresses::One("stock:7200".to_owned()),
            witness: Witness {
                generation: Generation::of_start(1, 0),
                position: Position(position),
            },
        }
    }

    fn put(table: &dyn Table, participant: &ParticipantId, registration: &RegistryEntry) {
        let mut batch = Batch::new();
        batch.put(
            layout::registration_key(participant),
            encode_registration(registration),
        );
        table.apply(batch).unwrap();
    }

    #[test]
    fn a_read_that_overlaps_an_update_is_not_cached() {
        let stock: ParticipantId = "stock".parse().unwrap();
        let (cache, memory) = (Arc::new(RegistrationCache::default()), MemoryTable::new());
        put(&memory, &stock, &registration(1));
        let (updated, written, participant) = (Arc::clone(&cache), memory.clone(), stock.clone());
        let table = InterruptedTable {
            table: memory,
            after_read: Mutex::new(Some(Box::new(move || {
                put(&written, &participant, &registration(2));
                updated.update(vec![(participant, registration(2))]);
            }))),
        };
        let position = || {
            let found = cache.get(&table, &stock).unwrap();
            found.map(|found| found.witness.position.0)
        };
        assert_eq!(position(), Some(1));
        assert_eq!(position(), Some(2));
        // Cached values are not read again before `clear`.
        put(&table, &stock, &registration(3));
        assert_eq!(position(), Some(2));
        cache.clear();
        assert_eq!(position(), Some(3));
        assert_eq!(cache.get(&table, &"bank".parse().unwrap()).unwrap(), None);
    }
}
