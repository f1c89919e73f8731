//! The disks, the table, the network and the clock that a node works with.

use std::path::Path;
use std::sync::Arc;

use unanimo_journal::{Disk, Options as JournalOptions, RealDisk};
use unanimo_table::{SledOptions, SledTable, Table, TableError, WriteBackTable};
use unanimo_transport::{Clock, Connector, Credentials, SystemClock};

use super::RunError;
use crate::config::data_folder::{LOG, SNAPSHOTS, TABLE};
use crate::config::{Config, connections};
use crate::ids::{IdSource, RandomIds};
use crate::raft::{DiskExecutor, ReplicaParts, StartError, packed_table};

type RebuildHook = Box<dyn FnOnce() -> Result<(), TableError> + Send + Sync>;

/// The environment of a node. Real processes use [`Parts::real`]; simulations supply their own parts.
pub struct Parts {
    /// The data folder, which holds the markers of membership.
    pub folder: Arc<dyn Disk>,
    /// The folder of Raft's log.
    pub log: Arc<dyn Disk>,
    /// The options of the log's journal.
    pub log_options: JournalOptions,
    /// The folder of the snapshots.
    pub snapshots: Arc<dyn Disk>,
    /// The decision table and the registry.
    pub table: Arc<dyn Table>,
    /// Called once the table that replaces a damaged one is complete.
    pub rebuilt: RebuildHook,
    /// Connects to other nodes and to participants.
    pub connector: Arc<dyn Connector>,
    /// For the connections that this node accepts. None without TLS.
    pub credentials: Option<Credentials>,
    /// The wall clock, which tests can replace.
    pub clock: Arc<dyn Clock>,
    /// Randomness for ids.
    pub ids: Arc<dyn IdSource>,
    /// How blocking work is run.
    pub background: DiskExecutor,
}

impl Parts {
    /// Opens the folders and the table of a real process.
    pub fn real(config: &Config) -> Result<Self, RunError> {
        let (credentials, connector) = connections(config)?;
        let folder = open(&config.data)?;
        // Opened first, because the table's lock keeps a second process out of the whole folder.
        let opened = SledTable::open(config.data.join(TABLE), SledOptions::new("packed decision"))?;
        let sled = Arc::new(opened.table);
        // Applying an entry changes only memory, which is safe because the log is replayed after a crash.
        let (table, writer) = WriteBackTable::new(Arc::new(packed_table(sled.clone())));
        let table = Arc::new(table);
        writer.spawn().map_err(StartError::Thread)?;
        let mut rebuilt: RebuildHook = Box::new(|| Ok(()));
        if let Some(set_aside) = &opened.set_aside {
            tracing::warn!(
                set_aside = %set_aside.display(),
                "the decision table was damaged; rebuilding it from the snapshot and the log"
            );
            let table = table.clone();
            rebuilt = Box::new(move || {
                table.checkpoint()?;
                sled.rebuilt()
            });
        }
        Ok(Self {
            folder,
            log: open(&config.data.join(LOG))?,
            log_options: config.raft.journal_options(),
            snapshots: open(&config.data.join(SNAPSHOTS))?,
            table,
            rebuilt,
            connector,
            credentials,
            clock: SystemClock::shared(),
            ids: Arc::new(RandomIds),
            background: DiskExecutor::Threads,
        })
    }

    pub(super) fn replica_parts(&self) -> ReplicaParts {
        ReplicaParts {
            log_disk: self.log.clone(),
            snapshot_disk: self.snapshots.clone(),
            table: self.table.clone(),
            connector: self.connector.clone(),
            journal_options: self.log_options.clone(),
            background: self.background,
        }
    }
}

fn open(folder: &Path) -> Result<Arc<dyn Disk>, RunError> {
    let disk = RealDisk::open(folder).map_err(|source| RunError::Folder {
        folder: folder.display().to_string(),
        source,
    })?;
    Ok(Arc::new(disk))
}
