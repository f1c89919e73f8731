//! The folder of snapshots: the newest complete one, and temporary files of snapshots being written or
//! received.
//!
//! A snapshot becomes visible atomically: it is written to a temporary file, synced and renamed, and the
//! directory is synced. Older snapshots are then removed. Leftover temporary files are removed at the next
//! start. After a disk error the store writes nothing more (R10), and the caller has to stop the replica.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use unanimo_core::ClusterId;
use unanimo_journal::{Disk, DiskFile};

use super::file::{SnapshotReader, SnapshotWriter};
use crate::raft::adapter::type_config::{LogId, TypeConfig};
use crate::raft::table::applied_state::AppliedState;

const TEMPORARY: &str = ".tmp";
const SUFFIX: &str = ".snapshot";
const DAMAGED: &str = ".damaged";

pub(in crate::raft) struct SnapshotStore {
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    newest: Mutex<Option<PublishedSnapshot>>,
    extent: watch::Sender<SnapshotExtent>,
    /// The bytes so far of the snapshot that is being built.
    progress: Arc<AtomicU64>,
    temporaries: AtomicU64,
    /// Set by the first disk error: the state of the disk is unknown.
    failed: AtomicBool,
}

/// How far the newest snapshot reaches, and its size. Zeros without a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::raft) struct SnapshotExtent {
    /// The last log entry that it covers.
    pub(in crate::raft) index: u64,
    pub(in crate::raft) bytes: u64,
}

struct PublishedSnapshot {
    name: String,
    file: Arc<dyn DiskFile>,
    state: AppliedState,
}

/// A complete snapshot whose checksums were verified. Stays readable after a newer one has replaced it.
pub(in crate::raft) struct SnapshotFile {
    file: Arc<dyn DiskFile>,
    state: AppliedState,
    /// Set until the snapshot is published.
    temporary: Option<TemporaryFile>,
}

/// A snapshot file with its metadata, as openraft passes it on.
pub(in crate::raft) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// Removes the file when dropped, unless it is kept.
struct TemporaryFile {
    disk: Arc<dyn Disk>,
    name: String,
    kept: bool,
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if !self.kept
            && let Err(error) = self.disk.remove(&self.name)
        {
            tracing::warn!(name = self.name, %error, "cannot remove a temporary snapshot file; the next start removes it");
        }
    }
}

impl SnapshotFile {
    pub(in crate::raft) fn state(&self) -> &AppliedState {
        &self.state
    }

    pub(in crate::raft) fn file(&self) -> &Arc<dyn DiskFile> {
        &self.file
    }

    pub(in crate::raft) fn read(&self) -> io::Result<SnapshotReader> {
        SnapshotReader::open(Arc::clone(&self.file))
    }
}

impl std::fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotFile")
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

impl SnapshotStore {
    /// Opens the folder and finds the newest intact snapshot. Damaged ones are renamed and kept for analysis;
    /// older ones and temporary files are removed.
    pub(in crate::raft) fn open(disk: Arc<dyn Disk>, cluster: ClusterId) -> io::Result<Self> {
        let store = Self {
            disk,
            cluster,
            newest: Mutex::new(None),
            extent: watch::Sender::default(),
            progress: Arc::default(),
            temporaries: AtomicU64::new(0),
            failed: AtomicBool::new(false),
        };
        let mut names = store.disk.list()?;
        names.sort_unstable();
        for name in names.iter().filter(|name| name.ends_with(TEMPORARY)) {
            store.disk.remove(name)?;
        }
        for name in names.iter().rev().filter(|name| name.ends_with(SUFFIX)) {
            if store.lock().is_some() {
                store.disk.remove(name)?;
                continue;
            }
            match store.check(name) {
                Ok(newest) => {
                    store.announce(&*newest.file, &newest.state)?;
                    *store.lock() = Some(newest);
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    tracing::error!(name, %error, "damaged snapshot renamed; using an older one or the log");
                    store.disk.rename(name, &format!("{name}{DAMAGED}"))?;
                }
                Err(error) => return Err(error),
            }
        }
        store.disk.sync_directory()?;
        Ok(store)
    }

    fn check(&self, name: &str) -> io::Result<PublishedSnapshot> {
        let file = self.disk.open(name)?;
        let (cluster, state) = SnapshotReader::open(Arc::clone(&file))?.verify()?;
        self.check_cluster(&cluster)?;
        Ok(PublishedSnapshot {
            name: name.to_owned(),
            file,
            state,
        })
    }

    fn check_cluster(&self, found: &ClusterId) -> io::Result<()> {
        if *found == self.cluster {
            return Ok(());
        }
        let reason = format!(
            "the snapshot belongs to cluster {found}, but this is cluster {}",
            self.cluster
        );
        Err(io::Error::other(reason))
    }

    /// Marks the store as failed after a disk error. A snapshot that is damaged or belongs to another cluster
    /// is not a disk error.
    fn latch<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            if error.kind() != io::ErrorKind::InvalidData {
                self.failed.store(true, Ordering::SeqCst);
            }
        })
    }

    fn check_not_failed(&self) -> io::Result<()> {
        if self.failed.load(Ordering::SeqCst) {
            return Err(io::Error::other(
                "snapshot store unusable after an earlier disk failure",
            ));
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Option<PublishedSnapshot>> {
        self.newest.lock()
    }

    pub(in crate::raft) fn newest(&self) -> Option<SnapshotFile> {
        self.lock().as_ref().map(|newest| SnapshotFile {
            file: Arc::clone(&newest.file),
            state: newest.state.clone(),
            temporary: None,
        })
    }

    /// The last log entry that the newest durable snapshot covers.
    pub(in crate::raft) fn last_log_id(&self) -> Option<LogId> {
        self.lock().as_ref().and_then(|newest| newest.state.last_applied)
    }

    /// Never waits for the disk.
    pub(in crate::raft) fn extent(&self) -> SnapshotExtent {
        *self.extent.borrow()
    }

    /// Subscribes to each snapshot that is published from here on.
    pub(in crate::raft) fn subscribe(&self) -> watch::Receiver<SnapshotExtent> {
        self.extent.subscribe()
    }

    fn announce(&self, file: &dyn DiskFile, state: &AppliedState) -> io::Result<()> {
        if let Some(last) = state.last_applied {
            let (index, bytes) = (last.index, file.length()?);
            self.extent.send_replace(SnapshotExtent { index, bytes });
        }
        Ok(())
    }

    /// The bytes so far of the snapshot that is being built; zero while none is.
    pub(in crate::raft) fn progress(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.progress)
    }

    /// Writes and publishes a snapshot of this state. If a newer snapshot exists, returns it instead.
    pub(in crate::raft) fn build(
        &self,
        state: &AppliedState,
        fill: impl FnOnce(&mut SnapshotWriter) -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        let (temporary, file) = self.create_temporary()?;
        let write = || {
            let mut writer = SnapshotWriter::begin(Arc::clone(&file), &self.cluster, state)?;
            fill(&mut writer)?;
            writer.finish()
        };
        self.latch(write())?;
        let published = self.publish(SnapshotFile {
            file,
            state: state.clone(),
            temporary: Some(temporary),
        });
        self.progress.store(0, Ordering::Relaxed);
        published
    }

    /// Starts to receive a snapshot from another node.
    pub(in crate::raft) fn receive(self: &Arc<Self>) -> io::Result<SnapshotReceiver> {
        let (temporary, file) = self.create_temporary()?;
        Ok(SnapshotReceiver {
            store: Arc::clone(self),
            temporary,
            file,
            length: 0,
        })
    }

    /// Publishes this snapshot, unless the current one covers as many entries. Returns the newest snapshot.
    pub(in crate::raft) fn publish(&self, snapshot: SnapshotFile) -> io::Result<SnapshotFile> {
        self.check_not_failed()?;
        self.latch(self.try_publish(snapshot))
    }

    fn try_publish(&self, snapshot: SnapshotFile) -> io::Result<SnapshotFile> {
        let mut newest = self.lock();
        if let Some(newer) = newest
            .as_ref()
            .filter(|newest| newest.state.last_applied >= snapshot.state.last_applied)
        {
            let (file, state) = (Arc::clone(&newer.file), newer.state.clone());
            return Ok(SnapshotFile {
                file,
                state,
                temporary: None,
            });
        }
        let SnapshotFile {
            file,
            state,
            temporary,
        } = snapshot;
        let (mut temporary, file) = match temporary {
            Some(temporary) => (temporary, file),
            // The file belongs to another store, as when a cluster is recovered, and in tests with several
            // nodes in one process.
            None => self.copy(&*file)?,
        };
        let name = name_of(&state);
        self.disk.rename(&temporary.name, &name)?;
        temporary.kept = true;
        self.disk.sync_directory()?;
        let published = PublishedSnapshot {
            name,
            file: Arc::clone(&file),
            state: state.clone(),
        };
        if let Some(older) = newest.replace(published) {
            self.disk.remove(&older.name)?;
        }
        self.announce(&*file, &state)?;
        Ok(SnapshotFile {
            file,
            state,
            temporary: None,
        })
    }

    fn copy(&self, from: &dyn DiskFile) -> io::Result<(TemporaryFile, Arc<dyn DiskFile>)> {
        let (temporary, file) = self.create_temporary()?;
        let length = from.length()?;
        let mut piece = vec![0; 64 * 1024];
        let mut offset = 0;
        while offset < length {
            let bytes = usize::try_from(length - offset)
                .unwrap_or(usize::MAX)
                .min(piece.len());
            from.read_at(&mut piece[..bytes], offset)?;
            file.write_at(&piece[..bytes], offset)?;
            offset += bytes as u64;
        }
        file.sync_all()?;
        Ok((temporary, file))
    }

    fn create_temporary(&self) -> io::Result<(TemporaryFile, Arc<dyn DiskFile>)> {
        self.check_not_failed()?;
        let name = format!("{}{TEMPORARY}", self.temporaries.fetch_add(1, Ordering::Relaxed));
        let file = self.latch(self.disk.create(&name))?;
        Ok((
            TemporaryFile {
                disk: Arc::clone(&self.disk),
                name,
                kept: false,
            },
            file,
        ))
    }
}

/// The file name of a snapshot. Names sort by the last log entry that the snapshot covers.
fn name_of(state: &AppliedState) -> String {
    let (index, term) = state
        .last_applied
        .map_or((0, 0), |id| (id.index + 1, **id.committed_leader_id()));
    format!("{term:016x}-{index:016x}{SUFFIX}")
}

pub(in crate::raft) struct SnapshotReceiver {
    store: Arc<SnapshotStore>,
    temporary: TemporaryFile,
    file: Arc<dyn DiskFile>,
    length: u64,
}

impl SnapshotReceiver {
    pub(in crate::raft) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.store.check_not_failed()?;
        self.store.latch(self.file.write_at(bytes, self.length))?;
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Syncs and verifies the snapshot. `InvalidData` means that the sender's snapshot is bad. Other errors
    /// come from this node's disk, or from an unsupported level.
    pub(in crate::raft) fn finish(self) -> io::Result<SnapshotFile> {
        self.store.check_not_failed()?;
        let check = || {
            self.file.sync_all()?;
            SnapshotReader::open(Arc::clone(&self.file))?.verify()
        };
        let (cluster, state) = self.store.latch(check())?;
        let foreign = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        self.store.check_cluster(&cluster).map_err(foreign)?;
        Ok(SnapshotFile {
            file: self.file,
            state,
            temporary: Some(self.temporary),
        })
    }
}
