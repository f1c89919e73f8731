//! Recovery without a majority: makes a backup from the data of a surviving node.

use std::io;
use std::sync::Arc;

use futures::stream;
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use openraft::{EntryPayload, LogIdOptionExt as _, RaftLogReader as _};
use unanimo_core::ClusterId;
use unanimo_core::table::Command;
use unanimo_journal::{Disk, DiskExecutor, DiskFile, Options as JournalOptions, RunningWriter};
use unanimo_proto::storage::{decode_commands, encode_commands};
use unanimo_table::Table;

use crate::raft::adapter::type_config::{Commands, Entry};
use crate::raft::failure::NodeFailure;
use crate::raft::log::record::LogIdentity;
use crate::raft::log::store::LogStore;
use crate::raft::snapshot::store::SnapshotStore;
use crate::raft::state_machine::StateMachine;
use crate::raft::{NodeId, StartError};

/// Maximum size of the entries in memory, in bytes.
const CACHED_BYTES: usize = 4 * 1024 * 1024;

/// The state of a node whose cluster has lost its majority, with its whole log applied.
///
/// The last entries may never have reached a majority, and later leaders may have decided otherwise. So
/// entries after the commit index are applied without their decisions, and the participants determine the
/// outcomes of those transactions.
pub(crate) struct Survivor {
    /// A backup of the state.
    pub(crate) backup: Arc<dyn DiskFile>,
    /// The last entry that the node knew to be committed. Later entries may be committed, too.
    pub(crate) committed: u64,
}

/// The folders of a survivor, and empty ones for its new table and the backup.
pub(crate) struct SurvivorParts {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) log: Arc<dyn Disk>,
    pub(crate) journal: JournalOptions,
    pub(crate) snapshots: Arc<dyn Disk>,
    /// Must be empty. The log is applied to this table.
    pub(crate) new_table: Arc<dyn Table>,
    /// Must be empty. The backup is written here.
    pub(crate) new_snapshots: Arc<dyn Disk>,
}

impl Survivor {
    /// Applies the log of the survivor to a new table. The node's own table is unchanged: if the node is ever
    /// started again, its table must not have entries that no majority confirmed.
    pub(crate) async fn read(parts: SurvivorParts) -> Result<Self, StartError> {
        let open = |disk| SnapshotStore::open(disk, parts.cluster.clone()).map_err(StartError::Snapshots);
        let snapshots = Arc::new(open(parts.snapshots)?);
        let mut machine = StateMachine::open(
            parts.new_table,
            Arc::new(open(parts.new_snapshots)?),
            DiskExecutor::Threads,
            NodeFailure::new(),
        )?;
        if let Some(snapshot) = snapshots.newest() {
            let meta = snapshot.state().meta();
            let installed = machine.install_snapshot(&meta, snapshot).await;
            installed.map_err(StartError::Snapshots)?;
        }
        let identity = LogIdentity {
            cluster: parts.cluster,
            node: parts.node,
        };
        let covering = Some(snapshots);
        let (mut log, writer) = LogStore::open(parts.log, parts.journal, identity, CACHED_BYTES, covering)?;
        let writer = RunningWriter::start(writer, DiskExecutor::Threads).map_err(StartError::Thread)?;
        let applied = apply_log(&mut log, &mut machine).await;
        log.journal().close();
        writer.ended().await;
        let committed = applied?;
        let backup = machine.take_snapshot().map_err(StartError::Snapshots)?;
        Ok(Self {
            backup: Arc::clone(backup.file()),
            committed,
        })
    }
}

/// Applies the entries after the snapshot. Returns the last entry that the node knew to be committed.
async fn apply_log(log: &mut LogStore, machine: &mut StateMachine) -> Result<u64, StartError> {
    let unreadable = |error: io::Error| StartError::LogContents {
        reason: unanimo_core::error_chain(&error),
    };
    let applied = machine.applied().last_applied;
    let (purged, last) = log.bounds();
    if let Some(purged) = purged.filter(|purged| applied < Some(*purged)) {
        return Err(StartError::Gap {
            applied: applied.index(),
            purged: purged.index,
        });
    }
    let committed = log.read_committed().await.map_err(unreadable)?.max(applied);
    let (mut next, end) = (applied.next_index(), last.next_index());
    while next < end {
        let entries = log.limited_get_log_entries(next, end).await.map_err(unreadable)?;
        if entries.is_empty() {
            let reason = format!("entry {next} is missing");
            return Err(StartError::LogContents { reason });
        }
        next += entries.len() as u64;
        let entries = entries.into_iter().map(|entry| {
            let entry = match Some(entry.log_id) > committed {
                true => without_decisions(entry),
                false => Ok(entry),
            };
            entry.map(|entry| (entry, None))
        });
        machine.apply(stream::iter(entries)).await.map_err(unreadable)?;
    }
    Ok(committed.index().unwrap_or_default())
}

fn without_decisions(entry: Entry) -> io::Result<Entry> {
    let EntryPayload::Normal(Commands(encoded)) = entry.payload else {
        return Ok(entry);
    };
    let mut commands = decode_commands(encoded).map_err(io::Error::other)?;
    commands.retain(|command| !matches!(command, Command::Decide(_)));
    Ok(Entry {
        log_id: entry.log_id,
        payload: EntryPayload::Normal(Commands(encode_commands(&commands))),
    })
}
