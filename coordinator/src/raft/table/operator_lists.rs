//! The revoked certificates and the ids of the audit trail, in memory.
//!
//! Some commands read whole lists when they are applied. Scanning the table for them would wait for a
//! write-back of the memtable, and delay every decision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use unanimo_core::access::SerialNumber;
use unanimo_core::table::{AuditEntry, AuditId, CommandOutcome, Revocation};
use unanimo_table::Table;

use super::layout::{self, ReadTableError};

/// Clones are cheap (copy-on-write).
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
