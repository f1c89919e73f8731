//! Verifies a backup file, and counts its entries.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use unanimo_core::table::Settings;
use unanimo_core::{ClusterId, Timestamp};
use unanimo_journal::DiskFile;
use unanimo_proto::storage::{UnreadableRecord, decode_decision_record, decode_horizon};

use crate::raft::NodeId;
use crate::raft::snapshot::file::SnapshotReader;
use crate::raft::table::applied_state::AppliedState;
use crate::raft::table::layout::{BINDINGS, HORIZON, RECORDS, REGISTRATIONS};

/// The contents of a backup whose whole file was read and checked.
#[derive(Clone, Debug)]
pub(crate) struct BackupContents {
    pub(crate) cluster: ClusterId,
    /// None if the cluster was at `Level::FIRST`, which has no settings.
    pub(crate) settings: Option<Settings>,
    /// The last applied entry.
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// The members with their addresses.
    pub(crate) nodes: BTreeMap<NodeId, String>,
    /// Every node that was ever a member.
    pub(crate) known_nodes: Vec<NodeId>,
    /// Cluster time. The Unix epoch if the cluster had no time yet.
    pub(crate) time: Timestamp,
    pub(crate) decisions: u64,
    /// Decisions that members have yet to acknowledge.
    pub(crate) unacknowledged: u64,
    /// The time of the latest decision, by the clock of the leader that made it.
    pub(crate) last_decision: Option<Timestamp>,
    pub(crate) participants: u64,
    pub(crate) keys: u64,
}

impl BackupContents {
    /// Reads a backup to its end.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the file is damaged or is not a backup.
    pub(crate) fn read(file: Arc<dyn DiskFile>) -> io::Result<Self> {
        let mut reader = SnapshotReader::open(file)?;
        let mut contents = Self::of(reader.cluster().clone(), reader.state());
        while let Some(pairs) = reader.next_pairs()? {
            for (key, value) in &pairs {
                let counted = contents.count(key, value);
                counted.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            }
        }
        Ok(contents)
    }

    fn of(cluster: ClusterId, state: &AppliedState) -> Self {
        let (index, term) = state
            .last_applied
            .map_or((0, 0), |last| (last.index, **last.committed_leader_id()));
        let nodes = state.membership.membership().nodes();
        Self {
            cluster,
            settings: state.settings,
            index,
            term,
            nodes: nodes.map(|(id, node)| (NodeId(*id), node.addr.clone())).collect(),
            known_nodes: state.known_nodes.iter().copied().map(NodeId).collect(),
            time: Timestamp::default(),
            decisions: 0,
            unacknowledged: 0,
            last_decision: None,
            participants: 0,
            keys: 0,
        }
    }

    fn count(&mut self, key: &[u8], value: &[u8]) -> Result<(), UnreadableRecord> {
        if key.starts_with(RECORDS.0) {
            let record = decode_decision_record(value)?;
            self.decisions += 1;
            self.unacknowledged += u64::from(!record.is_ended());
            self.last_decision = self.last_decision.max(Some(record.decided_at));
        } else if key.starts_with(HORIZON.0) {
            self.time = decode_horizon(value)?.time;
        } else if key.starts_with(REGISTRATIONS.0) {
            self.participants += 1;
        } else if key.starts_with(BINDINGS.0) {
            self.keys += 1;
        }
        Ok(())
    }
}
