//! Reads of the local decision table. They see only the entries that this node has applied.
//!
//! An error means that the table, and with it the replica, has failed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use unanimo_core::access::SerialNumber;
use unanimo_core::table::{
    AuditEntry, AuditId, CommandOutcome, DecisionRecord, Horizon, KeyBinding, KeySlot, RegistryEntry,
    Revocation, Settings,
};
use unanimo_core::{ParticipantId, TransactionId};

use super::adapter::runtime::run_blocking;
use super::replica::Replica;
use super::table::expiry::{self, ClosedKeys, ClosedRecords};
use super::table::layout::{self, DecidedPage, ReadTableError, UNENDED, scan_decided};

impl Replica {
    pub(crate) fn record(
        &self,
        transaction: TransactionId,
    ) -> Result<Option<DecisionRecord>, ReadTableError> {
        self.shared
            .storage
            .read(|table| layout::record(table, transaction))
    }

    pub(crate) fn registration(
        &self,
        participant: &ParticipantId,
    ) -> Result<Option<Arc<RegistryEntry>>, ReadTableError> {
        self.shared.storage.registration(participant)
    }

    /// The cluster time, and the watermark below which all transactions are closed.
    pub(crate) fn horizon(&self) -> Result<Horizon, ReadTableError> {
        self.shared.storage.read(layout::horizon)
    }

    /// The cluster's settings. None while the cluster is at the first level, which has no settings.
    pub(crate) fn settings(&self) -> Option<Settings> {
        self.shared.storage.settings()
    }

    pub(crate) fn revoked(&self) -> BTreeMap<SerialNumber, Revocation> {
        self.shared.storage.lists().revoked()
    }

    pub(crate) fn is_revoked(&self, serial: &str) -> bool {
        self.shared.storage.lists().is_revoked(serial)
    }

    /// Reads the audit trail, newest entry last. Runs in the background, because a scan may wait for a
    /// write-back of the memtable.
    pub(crate) async fn audit_trail_async(&self) -> std::io::Result<Vec<AuditEntry>> {
        let replica = self.clone();
        let read = move || replica.shared.storage.read(layout::audit_trail);
        Ok(run_blocking(self.shared.background, read).await??)
    }

    /// The ids of the audit entries with this outcome.
    pub(crate) fn audited(&self, outcome: CommandOutcome) -> BTreeSet<AuditId> {
        self.shared.storage.lists().audited(outcome)
    }

    /// Finds records to forget among the first `limit` closed transactions after `after`. None at the end.
    pub(crate) fn scan_expired_records(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Option<ClosedRecords>, ReadTableError> {
        let settings = self.settings();
        self.shared
            .storage
            .read(|table| expiry::scan_expired_records(table, settings, after, limit))
    }

    /// The binding in the slot of an idempotency key.
    pub(crate) fn binding(&self, slot: &KeySlot) -> Result<Option<KeyBinding>, ReadTableError> {
        self.shared.storage.read(|table| layout::binding(table, slot))
    }

    /// Finds keys to release among the first `limit` idempotency keys of closed transactions after `after`.
    /// None at the end.
    pub(crate) fn scan_expired_keys(
        &self,
        after: Option<Vec<u8>>,
        limit: usize,
    ) -> Result<Option<ClosedKeys>, ReadTableError> {
        self.shared
            .storage
            .read(|table| expiry::scan_expired_keys(table, after, limit))
    }

    /// The first `limit` registered participants after `after`, by name.
    pub(crate) fn registrations(
        &self,
        after: Option<&ParticipantId>,
        limit: usize,
    ) -> Result<Vec<(ParticipantId, RegistryEntry)>, ReadTableError> {
        self.shared
            .storage
            .read(|table| layout::registrations(table, after, limit))
    }

    /// Counts up to `limit` registered participants, without blocking the calling task.
    pub(crate) async fn count_registrations_async(&self, limit: usize) -> std::io::Result<usize> {
        let replica = self.clone();
        let count = move || {
            let known = replica.registrations(None, limit);
            known.map(|known| known.len())
        };
        Ok(run_blocking(self.shared.background, count).await??)
    }

    /// Scans up to `limit` decided transactions after `after` and filters them, without blocking the calling
    /// task. None at the end.
    pub(crate) async fn scan_decided_async(
        &self,
        after: Option<TransactionId>,
        limit: usize,
        selects: impl Fn(&DecisionRecord) -> bool + Send + 'static,
    ) -> std::io::Result<Option<DecidedPage>> {
        let replica = self.clone();
        let read = move || {
            let storage = &replica.shared.storage;
            storage.read(|table| scan_decided(table, after, limit, selects))
        };
        Ok(run_blocking(self.shared.background, read).await??)
    }

    /// Like [`unended`](Self::unended), without blocking the calling task.
    pub(crate) async fn unended_async(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> std::io::Result<Vec<(TransactionId, DecisionRecord)>> {
        let replica = self.clone();
        Ok(run_blocking(self.shared.background, move || replica.unended(after, limit)).await??)
    }

    /// The first `limit` transactions after `after` that are decided and not acknowledged by all members, by
    /// id.
    pub(crate) fn unended(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> Result<Vec<(TransactionId, DecisionRecord)>, ReadTableError> {
        let successor = |key: &[u8]| [key, &[0]].concat();
        let mut from = after.map_or(UNENDED.0.to_vec(), |after| successor(&layout::unended_key(after)));
        let mut found = Vec::new();
        self.shared.storage.read(|table| {
            // Callers treat an empty page as the last one. So the scan continues if all transactions of a
            // page have ended meanwhile.
            while found.is_empty() {
                let page = table.scan(&from, Some(UNENDED.1), limit)?;
                let Some((last, _)) = page.last() else { break };
                from = successor(last);
                for (key, _) in page {
                    let transaction = layout::transaction_of(&key)?;
                    let record = layout::record(table, transaction)?.filter(|record| !record.is_ended());
                    found.extend(record.map(|record| (transaction, record)));
                }
            }
            Ok(found)
        })
    }
}
