//! The log, the table and the snapshots of a replica, made consistent with each other after a crash.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::{Config, LogIdOptionExt as _};
use unanimo_core::ParticipantId;
use unanimo_core::table::{RegistryEntry, Settings};
use unanimo_journal::{DiskExecutor, Writer};
use unanimo_table::Table;

use super::adapter::runtime::{run_blocking, spawn_for};
use super::entry_size::MAX_APPEND_BYTES;
use super::error::StartError;
use super::failure::NodeFailure;
use super::log::record::LogIdentity;
use super::log::store::LogStore;
use super::log::sync_counter::CountingDisk;
use super::network::outbound::Network;
use super::snapshot::store::SnapshotStore;
use super::state_machine::{Raft, StateMachine};
use super::table::applied_state::AppliedState;
use super::table::caches::OperatorLists;
use super::table::layout::ReadTableError;
use super::types::{NodeId, ReplicaOptions, ReplicaParts};

pub(super) struct Storage {
    log: LogStore,
    log_syncs: Arc<AtomicU64>,
    machine: StateMachine,
    table: Arc<dyn Table>,
    snapshots: Arc<SnapshotStore>,
    background: DiskExecutor,
    failure: NodeFailure,
}

impl Storage {
    /// Opens log, table and snapshots; blocks on the disk. Log records become durable only once the writer
    /// runs.
    pub(super) fn open(options: &ReplicaOptions, parts: ReplicaParts) -> Result<(Self, Writer), StartError> {
        check_limits(&parts)?;
        let failure = NodeFailure::new();
        let snapshots = SnapshotStore::open(parts.snapshot_disk, options.cluster.clone());
        let snapshots = Arc::new(snapshots.map_err(StartError::Snapshots)?);
        let (disk, log_syncs) = CountingDisk::wrap(parts.log_disk);
        let identity = LogIdentity {
            cluster: options.cluster.clone(),
            node: options.node,
        };
        let covering = Some(Arc::clone(&snapshots));
        let (log, writer) = LogStore::open(
            disk,
            parts.journal_options,
            identity,
            options.cached_log_bytes,
            covering,
        )?;
        let on_failure = failure.clone();
        log.journal().on_failure(move |failed| on_failure.report(failed));
        let machine = StateMachine::open(
            parts.table,
            Arc::clone(&snapshots),
            parts.background,
            failure.clone(),
        )?;
        let storage = Self {
            log,
            log_syncs,
            table: machine.table(),
            machine,
            snapshots,
            background: parts.background,
            failure,
        };
        storage.reconcile()?;
        Ok((storage, writer))
    }

    /// Starts openraft, which installs the snapshot if the table is behind it, and then applies the rest of
    /// the log.
    pub(super) async fn resume(
        &self,
        config: Config,
        node: NodeId,
        network: Network,
    ) -> Result<Raft, StartError> {
        let (log, machine) = (self.log.clone(), self.machine.clone());
        let starting = Raft::new(node.0, Arc::new(config), network, log, machine);
        let raft = spawn_for(self.failure.clone(), starting).await;
        raft.map_err(|error| StartError::Resume {
            reason: error.to_string(),
        })
    }

    /// Checks that log, table and snapshot are consistent. A crash may have left them at different positions.
    fn reconcile(&self) -> Result<(), StartError> {
        let (purged, last) = self.log.bounds();
        let applied = self.machine.applied().last_applied;
        // Without the log this node does not know its votes, and could vote twice in a term.
        if !self.log.is_used() && applied.is_some() {
            return Err(StartError::LogContents {
                reason: format!(
                    "the decision table ends at entry {}, but the log is empty",
                    applied.index().unwrap_or_default()
                ),
            });
        }
        // A node saves the leader's vote before it accepts that leader's entries. So if the saved vote has an
        // earlier term than an applied entry, the log is a stale copy that lacks later votes.
        let reached = applied.max(self.snapshots.last_log_id());
        if let Some(reached) = reached {
            let (entry_term, vote_term) = (
                **reached.committed_leader_id(),
                self.log.vote().map(|vote| vote.leader_id.term),
            );
            if vote_term < Some(entry_term) {
                return Err(StartError::OldLog {
                    index: reached.index,
                    entry_term,
                    vote_term: vote_term.unwrap_or_default(),
                });
            }
        }
        if let Some(purged) = purged
            && reached < Some(purged)
        {
            return Err(StartError::Gap {
                applied: applied.index(),
                purged: purged.index,
            });
        }
        // The table may reach the disk before the log. openraft then resumes the log after the table's
        // position and treats the entries before it as purged, so a snapshot has to cover them.
        if applied > last {
            tracing::info!(
                ?applied,
                ?last,
                "the table is ahead of the log; taking a snapshot"
            );
            self.machine.take_snapshot().map_err(StartError::Snapshots)?;
        }
        Ok(())
    }

    pub(super) fn log(&self) -> &LogStore {
        &self.log
    }

    pub(super) fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// Forced writes of the log since the start.
    pub(super) fn log_syncs(&self) -> u64 {
        self.log_syncs.load(Ordering::Relaxed)
    }

    pub(super) fn snapshots(&self) -> &Arc<SnapshotStore> {
        &self.snapshots
    }

    pub(super) fn failure(&self) -> &NodeFailure {
        &self.failure
    }

    /// The state of the table, as of the last applied entry.
    pub(super) fn applied(&self) -> AppliedState {
        self.machine.applied()
    }

    pub(super) fn settings(&self) -> Option<Settings> {
        self.machine.settings()
    }

    pub(super) fn lists(&self) -> OperatorLists {
        self.machine.lists()
    }

    pub(super) fn registration(
        &self,
        participant: &ParticipantId,
    ) -> Result<Option<Arc<RegistryEntry>>, ReadTableError> {
        let found = self.machine.registration(participant);
        found.inspect_err(|error| self.failure.report(error))
    }

    /// Reads the table. An error fails the replica (R10), because on an idle node a read may be the only
    /// operation that notices a failed table.
    pub(super) fn read<T>(
        &self,
        read: impl FnOnce(&dyn Table) -> Result<T, ReadTableError>,
    ) -> Result<T, ReadTableError> {
        read(&*self.table).inspect_err(|error| self.failure.report(error))
    }

    /// Writes a checkpoint of the table, so that the next start replays fewer entries.
    pub(super) async fn checkpoint(&self) {
        let table = Arc::clone(&self.table);
        if let Ok(Err(error)) = run_blocking(self.background, move || table.checkpoint()).await {
            tracing::warn!(%error, "checkpoint at shutdown failed; the next start replays more log entries");
        }
    }
}

/// The largest entry has to fit into one record of the journal.
fn check_limits(parts: &ReplicaParts) -> Result<(), StartError> {
    let (limit, needed) = (
        parts.journal_options.max_record_bytes as usize,
        MAX_APPEND_BYTES + 1024,
    );
    if limit >= needed {
        return Ok(());
    }
    Err(StartError::Options {
        reason: format!("max_record_bytes of the log is {limit}, but must be at least {needed}"),
    })
}
