//! A write batch that reads its own writes: pending changes on top of the table.
//!
//! Every decision reads the horizon and its members' registrations, and updates the registrations. A batch
//! reads both once and writes each registration once.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use unanimo_core::access::SerialNumber;
use unanimo_core::table::{
    AuditId, Change, CommandOutcome, DecisionRecord, Horizon, KeyBinding, KeySlot, RegistryEntry, Revocation,
    Settings, View, Witness,
};
use unanimo_core::{ParticipantId, TransactionId};
use unanimo_proto::storage::{
    decode_binding, decode_decision_record, encode_audit_entry, encode_binding, encode_decision_record,
    encode_horizon, encode_registration, encode_revocation,
};
use unanimo_table::{Batch, Table};

use super::caches::{OperatorLists, RegistrationCache};
use super::layout::{
    self, HORIZON, KEY_BYTES, ReadTableError, SMALL_BYTES, audit_key, binding_key, put_binding, put_record,
    record_key, registration_bytes, registration_key, remove_binding, revoked_key, unended_key,
};

pub(in crate::raft) struct IndexedBatch<'a> {
    table: &'a dyn Table,
    cache: &'a RegistrationCache,
    registrations: RefCell<BTreeMap<ParticipantId, SeenRegistration>>,
    horizon: Cell<Option<Horizon>>,
    settings: Option<Settings>,
    lists: OperatorLists,
    batch: Batch,
    /// Upper estimate of the size of the batch.
    bytes: usize,
}

/// A registration that was read or changed.
struct SeenRegistration {
    registration: Option<RegistryEntry>,
    changed: bool,
}

impl<'a> IndexedBatch<'a> {
    /// `cache`, `settings` and `lists` have to belong to `table`.
    pub(in crate::raft) fn new(
        table: &'a dyn Table,
        cache: &'a RegistrationCache,
        settings: Option<Settings>,
        lists: OperatorLists,
    ) -> Self {
        Self {
            table,
            cache,
            registrations: RefCell::default(),
            horizon: Cell::default(),
            settings,
            lists,
            // Refusing a committed entry would stop every replica, again at each start.
            batch: Batch::unlimited(),
            bytes: 0,
        }
    }

    pub(in crate::raft) fn put(&mut self, change: Change) {
        match change {
            Change::Record(transaction, record) => {
                let encoded = encode_decision_record(&record);
                self.bytes += encoded.len() + KEY_BYTES;
                put_record(&mut self.batch, transaction, encoded, &record);
            }
            Change::Registration(participant, registration) => {
                self.bytes += registration_bytes(&registration);
                let seen = SeenRegistration {
                    registration: Some(registration),
                    changed: true,
                };
                self.registrations.get_mut().insert(participant, seen);
            }
            Change::Witness(participant, witness) => {
                // `apply` reads a registration before it changes the witness.
                if let Some(seen) = self.registrations.get_mut().get_mut(&participant)
                    && let Some(registration) = &mut seen.registration
                {
                    registration.witness = witness;
                    if !std::mem::replace(&mut seen.changed, true) {
                        self.bytes += registration_bytes(registration);
                    }
                }
            }
            Change::Horizon(horizon) => {
                self.bytes += KEY_BYTES;
                self.batch.put(HORIZON.0, encode_horizon(horizon));
                self.horizon.set(Some(horizon));
            }
            Change::Forgotten(transaction) => {
                self.bytes += KEY_BYTES;
                self.batch
                    .remove(record_key(transaction))
                    .remove(unended_key(transaction));
            }
            Change::KeyBinding(slot, binding) => {
                let encoded = encode_binding(&binding);
                self.bytes += SMALL_BYTES + encoded.len();
                put_binding(&mut self.batch, binding_key(&slot), encoded, binding.transaction);
            }
            Change::Released(slot, transaction) => {
                self.bytes += SMALL_BYTES;
                remove_binding(&mut self.batch, binding_key(&slot), transaction);
            }
            // The caller stores the settings with the applied position.
            Change::Settings(settings) => self.settings = Some(settings),
            Change::Audited(entry) => {
                let (id, encoded) = (entry.id(), encode_audit_entry(&entry));
                self.bytes += encoded.len() + KEY_BYTES;
                self.batch.put(audit_key(id), encoded);
                Arc::make_mut(&mut self.lists.audited).insert(id);
            }
            Change::Revoked(serial, revocation) => {
                self.bytes += SMALL_BYTES;
                self.batch
                    .put(revoked_key(&serial), encode_revocation(&serial, &revocation));
                Arc::make_mut(&mut self.lists.revoked).insert(serial, revocation);
            }
            Change::RevocationEnded(serial) => {
                self.bytes += KEY_BYTES;
                self.batch.remove(revoked_key(&serial));
                Arc::make_mut(&mut self.lists.revoked).remove(&serial);
            }
            Change::AuditEvicted(id) => {
                self.bytes += KEY_BYTES;
                self.batch.remove(audit_key(id));
                Arc::make_mut(&mut self.lists.audited).remove(&id);
            }
        }
    }

    /// Reads a participant's registration. Only the batch's first read of it goes to the cache or the table.
    fn read_registration<T>(
        &self,
        participant: &ParticipantId,
        read: impl FnOnce(&Option<RegistryEntry>) -> T,
    ) -> Result<T, ReadTableError> {
        let mut registrations = self.registrations.borrow_mut();
        if let Some(seen) = registrations.get(participant) {
            return Ok(read(&seen.registration));
        }
        let known = self.cache.get(self.table, participant)?;
        let seen = SeenRegistration {
            registration: known.as_deref().cloned(),
            changed: false,
        };
        let found = read(&seen.registration);
        registrations.insert(participant.clone(), seen);
        Ok(found)
    }

    /// The settings after these changes.
    pub(in crate::raft) fn settings(&self) -> Option<Settings> {
        self.settings
    }

    /// The revoked certificates and the audit trail after these changes.
    pub(in crate::raft) fn lists(&self) -> OperatorLists {
        self.lists.clone()
    }

    /// Upper estimate of the size in the table.
    pub(in crate::raft) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The changes for the table, and the changed registrations for the cache.
    pub(in crate::raft) fn into_batch(mut self) -> (Batch, Vec<(ParticipantId, RegistryEntry)>) {
        let mut changed = Vec::new();
        for (participant, seen) in self.registrations.into_inner() {
            if let (Some(registration), true) = (seen.registration, seen.changed) {
                self.batch
                    .put(registration_key(&participant), encode_registration(&registration));
                changed.push((participant, registration));
            }
        }
        (self.batch, changed)
    }
}

impl View for IndexedBatch<'_> {
    type Error = ReadTableError;

    fn record(&self, transaction: TransactionId) -> Result<Option<DecisionRecord>, ReadTableError> {
        match self.batch.change(record_key(transaction)) {
            Some(encoded) => Ok(encoded.map(decode_decision_record).transpose()?),
            None => layout::record(self.table, transaction),
        }
    }

    fn registration(&self, participant: &ParticipantId) -> Result<Option<RegistryEntry>, ReadTableError> {
        self.read_registration(participant, Option::clone)
    }

    fn witness(&self, participant: &ParticipantId) -> Result<Option<Witness>, ReadTableError> {
        self.read_registration(participant, |registration| Some(registration.as_ref()?.witness))
    }

    fn horizon(&self) -> Result<Horizon, ReadTableError> {
        if let Some(horizon) = self.horizon.get() {
            return Ok(horizon);
        }
        let horizon = layout::horizon(self.table)?;
        self.horizon.set(Some(horizon));
        Ok(horizon)
    }

    fn binding(&self, slot: &KeySlot) -> Result<Option<KeyBinding>, ReadTableError> {
        let key = binding_key(slot);
        match self.batch.change(&key) {
            Some(encoded) => Ok(encoded.map(decode_binding).transpose()?),
            None => layout::binding_at(self.table, &key),
        }
    }

    fn settings(&self) -> Result<Option<Settings>, ReadTableError> {
        Ok(self.settings)
    }

    fn revoked(&self) -> Result<BTreeMap<SerialNumber, Revocation>, ReadTableError> {
        Ok(self.lists.revoked())
    }

    fn audited(&self, outcome: CommandOutcome) -> Result<BTreeSet<AuditId>, ReadTableError> {
        Ok(self.lists.audited(outcome))
    }
}
