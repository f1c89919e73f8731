//! Converts a backup into the log and the snapshot of a new cluster's first node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use openraft::BasicNode;
use openraft::storage::RaftLogStorage as _;
use unanimo_core::table::{ClusterIdentity, Horizon, Level, Settings};
use unanimo_core::{ClusterId, Timestamp};
use unanimo_journal::{Disk, DiskExecutor, DiskFile, Options as JournalOptions, RunningWriter};
use unanimo_proto::storage::{decode_horizon, encode_horizon};

use crate::raft::adapter::type_config::{Membership, StoredMembership, Vote};
use crate::raft::log::record::LogIdentity;
use crate::raft::log::store::LogStore;
use crate::raft::snapshot::file::SnapshotReader;
use crate::raft::snapshot::store::SnapshotStore;
use crate::raft::table::applied_state::AppliedState;
use crate::raft::table::layout::HORIZON;
use crate::raft::{NodeId, StartError};

/// Number of terms that the new cluster skips. The lost cluster may have reached later terms than the backup
/// shows, and reusing one could give two different entries the same term and index.
const SKIPPED_TERMS: u64 = 1_000_000;

/// The first node of a cluster that is restored from a lost cluster's state.
#[derive(Clone, Debug)]
pub(crate) struct FirstNode {
    pub(crate) cluster: ClusterId,
    /// Never a member of the lost cluster.
    pub(crate) node: NodeId,
    /// The address at which other nodes reach this one.
    pub(crate) address: String,
    /// The identity of the new cluster.
    pub(crate) identity: ClusterIdentity,
    /// The time of the restore.
    pub(crate) now: Timestamp,
}

impl FirstNode {
    /// Writes the log and the snapshot of the node into empty folders. At its next start, the node builds its
    /// table from them and becomes leader.
    ///
    /// The vote is written last: without it a node does not start on these folders.
    pub(crate) async fn write(
        &self,
        backup: Arc<dyn DiskFile>,
        (log, journal): (Arc<dyn Disk>, JournalOptions),
        snapshots: Arc<dyn Disk>,
    ) -> Result<(), StartError> {
        let mut reader = SnapshotReader::open(backup).map_err(StartError::Snapshots)?;
        let state = self.state(reader.state());
        let store = SnapshotStore::open(snapshots, self.cluster.clone()).map_err(StartError::Snapshots)?;
        let written = store.build(&state, |writer| {
            while let Some(pairs) = reader.next_pairs()? {
                for (key, value) in pairs {
                    if key == HORIZON.0 {
                        writer.put(&key, &self.horizon(&value)?)?;
                    } else {
                        writer.put(&key, &value)?;
                    }
                }
            }
            Ok(())
        });
        written.map_err(StartError::Snapshots)?;
        let term = state.last_applied.map_or(0, |last| **last.committed_leader_id());
        let identity = LogIdentity {
            cluster: self.cluster.clone(),
            node: self.node,
        };
        let (mut log, writer) = LogStore::open(log, journal, identity, 0, None)?;
        let writer = RunningWriter::start(writer, DiskExecutor::Threads).map_err(StartError::Thread)?;
        let voted = log.save_vote(&Vote::new(term + SKIPPED_TERMS, self.node.0)).await;
        log.journal().close();
        writer.ended().await;
        voted.map_err(StartError::LogWrite)
    }

    /// The state of the backup, with this node as the only member of the new cluster.
    fn state(&self, lost: &AppliedState) -> AppliedState {
        let voters = BTreeSet::from([self.node.0]);
        let nodes = BTreeMap::from([(self.node.0, BasicNode::new(&self.address))]);
        let membership = Membership::new(vec![voters], nodes)
            .unwrap_or_else(|error| unreachable!("the only voter is among the nodes: {error:?}"));
        let mut known_nodes = lost.known_nodes.clone();
        known_nodes.insert(self.node.0);
        let settings = lost.settings.map(|settings| Settings {
            // Fences off nodes of earlier versions: as the leader such a node would abort transactions that
            // the lost cluster may have committed.
            level: settings.level.max(Level::RECOVERY),
            identity: self.identity,
            predecessors: settings.predecessors.with(settings.identity),
            // Left unset until the node first starts, because the lost cluster may keep running until then.
            since: Timestamp::default(),
            ..settings
        });
        AppliedState {
            last_applied: lost.last_applied,
            membership: StoredMembership::new(lost.last_applied, membership),
            known_nodes,
            settings,
        }
    }

    /// The horizon of the backup, advanced to the time of the restore. This closes no transaction.
    fn horizon(&self, lost: &[u8]) -> io::Result<Vec<u8>> {
        let lost = decode_horizon(lost).map_err(io::Error::other)?;
        let time = lost.time.max(self.now);
        Ok(encode_horizon(Horizon { time, ..lost }))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use unanimo_core::table::Predecessors;

    use super::*;

    #[test]
    fn a_restore_admits_all_predecessor_identities_and_raises_the_level() {
        let identity = ClusterIdentity::from_u128;
        let first = FirstNode {
            cluster: "test".parse().unwrap(),
            node: NodeId(4),
            address: "node-4:7101".to_owned(),
            identity: identity(3),
            now: Timestamp::default(),
        };
        let lost = AppliedState {
            settings: Some(Settings {
                level: Level::SETTINGS,
                identity: identity(2),
                predecessors: Predecessors::default().with(identity(1)),
                window: Duration::from_secs(60),
                since: Timestamp::default(),
                accepted: Timestamp::default(),
            }),
            ..AppliedState::default()
        };
        let settings = first.state(&lost).settings.unwrap();
        assert_eq!(settings.level, Level::RECOVERY);
        for bits in 1..=3 {
            assert!(settings.admits(identity(bits)), "{bits}");
        }
    }
}
