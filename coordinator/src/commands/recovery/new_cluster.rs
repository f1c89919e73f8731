//! Creates the data folder of a new cluster's first node from the state of a lost cluster.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use unanimo_core::Timestamp;
use unanimo_core::table::ClusterIdentity;
use unanimo_journal::{Disk, DiskFile, RealDisk};
use unanimo_table::{SledOptions, SledTable};
use unanimo_transport::{Clock as _, Connector, SystemClock};

use super::folder_owner::{FolderOwner, LOST_AND_FOUND};
use super::{BackupError, backup_file, report};
use crate::cluster::mark_formed;
use crate::commands::Operator;
use crate::config::data_folder::{LOG, SNAPSHOTS, TABLE};
use crate::config::{Config, ConfigError, Draft, NodeCertificateError, connections, unusable_certificate};
use crate::ids::{IdSource as _, RandomIds};
use crate::raft::{BackupContents, FirstNode, Survivor, SurvivorParts};

/// Maximum number of attempts to remove a file or folder.
const MAX_REMOVAL_ATTEMPTS: u32 = 100;
const REMOVAL_INTERVAL: Duration = Duration::from_millis(20);
/// The temporary folder in which the surviving node's Raft log is replayed.
const SCRATCH: &str = "recovering";
/// A node of the lost cluster that does not answer within this time counts as stopped.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of calls to a node before it counts as stopped. After a lost packet or during a stall, a
/// single call fails long before [`PROBE_TIMEOUT`].
const MAX_PROBE_ATTEMPTS: usize = 5;

/// Creates a cluster from a backup. Returns a report.
pub(super) async fn restore(file: &Path, config: &Path) -> Result<String, BackupError> {
    let config = load_new(config)?;
    let (backup, contents) = backup_file::open(file)?;
    let first = first_node(&contents, &config, SystemClock.now())?;
    check_only_peer(&config)?;
    let folder = NewFolder::open(&config.data)?;
    folder.write(&first, &config, backup).await?;
    let running = match connections(&config) {
        Ok((_, connector)) => running_members(&contents, &*connector).await,
        // The new node may get its certificate later. Without it the command cannot probe the nodes of the
        // lost cluster.
        Err(_) => Vec::new(),
    };
    Ok(report::describe_next_steps(&contents, &first, &running))
}

/// Creates a cluster from the data of a node whose cluster has lost its majority. Returns a report.
pub(super) async fn recover(from: &Path, config: &Path, accepts_loss: bool) -> Result<String, BackupError> {
    // The environment variables are for the new node, which will start here.
    let (survivor, config) = (
        Draft::load_preferring_file(from)?.finish(from)?,
        load_new(config)?,
    );
    if survivor.data == config.data {
        let folder = config.data;
        return Err(BackupError::SameFolder { folder });
    }
    // Checks for the log first, because opening a missing log would create an empty one.
    if !survivor.data.join(LOG).is_dir() {
        let folder = survivor.data;
        return Err(BackupError::NoData { folder });
    }
    let _owner = FolderOwner::of(&survivor.data);
    // The lock keeps the surviving node from starting.
    let _lock = open(&survivor.data)?;
    let folder = NewFolder::open(&config.data)?;
    let scratch = Scratch(folder.path.join(SCRATCH));
    let table = SledTable::open(scratch.0.join(TABLE), SledOptions::new("recovery"))?;
    let parts = SurvivorParts {
        cluster: survivor.cluster.clone(),
        node: survivor.node,
        log: Arc::new(open(&survivor.data.join(LOG))?),
        journal: survivor.raft.journal_options(),
        snapshots: Arc::new(open(&survivor.data.join(SNAPSHOTS))?),
        new_table: Arc::new(table.table),
        new_snapshots: Arc::new(open(&scratch.0.join(SNAPSHOTS))?),
    };
    let Survivor { backup, committed } = Survivor::read(parts).await?;
    let contents = BackupContents::read(Arc::clone(&backup)).map_err(|source| BackupError::Unusable {
        file: survivor.data.clone(),
        source,
    })?;
    let first = first_node(&contents, &config, SystemClock.now())?;
    let statement = report::describe_survivor(&contents, survivor.node, committed);
    if !accepts_loss {
        return Err(BackupError::NotAccepted(statement));
    }
    // With TLS, nodes answer only callers with a certificate. Uses the surviving node's certificate, or the
    // new node's if the first is not on this machine.
    let connected = connections(&survivor).or_else(|error| match connections(&config) {
        Ok((Some(credentials), connector)) => Ok((Some(credentials), connector)),
        Ok((None, _)) | Err(_) => Err(error),
    });
    let (_, connector) = connected.map_err(certificate_error)?;
    let running = running_members(&contents, &*connector).await;
    if !running.is_empty() {
        return Err(BackupError::NotLost { running });
    }
    // Checked after the probe, because this error's remedy would be wrong for a cluster that is still
    // running.
    check_only_peer(&config)?;
    folder.write(&first, &config, backup).await?;
    Ok(format!(
        "{statement}\n{}",
        report::describe_next_steps(&contents, &first, &running)
    ))
}

/// The error if the certificate for calls to the other nodes cannot be used.
fn certificate_error(error: NodeCertificateError) -> BackupError {
    BackupError::Certificate(match error {
        NodeCertificateError::Unusable(error) => unusable_certificate(&error),
        NodeCertificateError::Other { .. } => error.to_string(),
    })
}

/// The configuration of the new node, with the environment variables that it will read at its start. If this
/// command ignored them, the node could start with a different folder or id, and so without the restored
/// data.
fn load_new(file: &Path) -> Result<Config, ConfigError> {
    let draft = Draft::load(file)?;
    for replaced in draft.replaced() {
        tracing::warn!(%replaced, "the environment has precedence over the file, as when the node starts");
    }
    draft.finish(file)
}

/// The members of the lost cluster that answer. An error reply counts, because it proves that a process runs
/// there.
async fn running_members(contents: &BackupContents, connector: &dyn Connector) -> Vec<String> {
    let lost = contents.settings.map(|settings| settings.identity.to_string());
    let probes = contents.nodes.iter().map(async |(node, address)| {
        let operator = Operator::over(connector, address).ok()?;
        let probing = async {
            for _ in 0..MAX_PROBE_ATTEMPTS {
                if let Some(answer) = operator.probe().await {
                    return Some(answer);
                }
            }
            None
        };
        let member = format!("node {} at {address}", node.0);
        match timeout(PROBE_TIMEOUT, probing).await.ok()?? {
            Ok(status) => (Some(&status.identity) == lost.as_ref()).then_some(member),
            Err(error) => Some(format!("{member} with the error {error:?}")),
        }
    });
    join_all(probes).await.into_iter().flatten().collect()
}

/// Describes the first node of the new cluster. Fails if the configuration or the clock does not fit the
/// backup.
fn first_node(contents: &BackupContents, config: &Config, now: Timestamp) -> Result<FirstNode, BackupError> {
    if contents.cluster != config.cluster {
        return Err(BackupError::OtherCluster {
            found: contents.cluster.clone(),
            expected: config.cluster.clone(),
        });
    }
    if contents.settings.is_none() {
        return Err(BackupError::NoIdentity);
    }
    if contents.known_nodes.contains(&config.node) {
        let highest = contents.known_nodes.iter().map(|node| node.0).max();
        return Err(BackupError::UsedId {
            node: config.node,
            free: highest.unwrap_or_default() + 1,
        });
    }
    let time = contents.time;
    if now < time {
        return Err(BackupError::SlowClock { now, time });
    }
    Ok(FirstNode {
        cluster: config.cluster.clone(),
        node: config.node,
        address: config.address().to_owned(),
        identity: ClusterIdentity::from_u128(RandomIds.random()),
        now,
    })
}

/// Refuses a configuration that lists other peers, because the operator might repeat the command on each peer
/// and so create several clusters.
fn check_only_peer(config: &Config) -> Result<(), BackupError> {
    match config.peers.keys().all(|peer| *peer == config.node) {
        true => Ok(()),
        false => Err(BackupError::OtherPeers { node: config.node }),
    }
}

/// The data folder of a new node, locked against other processes.
struct NewFolder {
    path: PathBuf,
    disk: Arc<RealDisk>,
    _owner: FolderOwner,
}

impl NewFolder {
    fn open(path: &Path) -> Result<Self, BackupError> {
        // Read before `open` creates the folder.
        let owner = FolderOwner::of(path);
        let disk = open(path)?;
        let names = disk.list().map_err(|source| BackupError::Unwritable {
            path: path.to_owned(),
            source,
        })?;
        let path = path.to_owned();
        // An interrupted command may have left the temporary folder.
        if names.iter().any(|name| name != LOST_AND_FOUND && name != SCRATCH) {
            return Err(BackupError::NotEmpty { folder: path });
        }
        drop(Scratch(path.join(SCRATCH)));
        let disk = Arc::new(disk);
        Ok(Self {
            path,
            disk,
            _owner: owner,
        })
    }

    /// Writes the data of the first node. After a failure the folder is empty again.
    async fn write(
        &self,
        first: &FirstNode,
        config: &Config,
        backup: Arc<dyn DiskFile>,
    ) -> Result<(), BackupError> {
        let written = self.try_write(first, config, backup).await;
        if written.is_err() {
            self.clear();
        }
        written
    }

    async fn try_write(
        &self,
        first: &FirstNode,
        config: &Config,
        backup: Arc<dyn DiskFile>,
    ) -> Result<(), BackupError> {
        let marked = mark_formed(self.disk.clone(), config);
        marked.map_err(|source| BackupError::Unwritable {
            path: self.path.clone(),
            source,
        })?;
        let log: Arc<dyn Disk> = Arc::new(open(&self.path.join(LOG))?);
        let snapshots = Arc::new(open(&self.path.join(SNAPSHOTS))?);
        let written = first.write(backup, (log, config.raft.journal_options()), snapshots);
        Ok(written.await?)
    }

    fn clear(&self) {
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let name = entry.file_name();
            // Keeps the temporary folder with the surviving node's replayed log, because a drop guard removes
            // it.
            if name != LOST_AND_FOUND && name != SCRATCH {
                remove(&entry.path());
            }
        }
    }
}

/// Drop guard: removes a temporary folder.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

/// Removes a file or folder, if it exists.
fn remove(path: &Path) {
    let mut attempts = 0;
    loop {
        let removed = match path.is_dir() {
            true => fs::remove_dir_all(path),
            false => fs::remove_file(path),
        };
        let Err(error) = removed else { return };
        attempts += 1;
        if error.kind() == ErrorKind::NotFound {
            return;
        }
        if attempts == MAX_REMOVAL_ATTEMPTS {
            tracing::warn!(path = %path.display(), %error, "cannot remove unfinished or temporary data; remove it by hand");
            return;
        }
        // Threads of the closed table or log may still be writing.
        sleep(REMOVAL_INTERVAL);
    }
}

fn open(folder: &Path) -> Result<RealDisk, BackupError> {
    RealDisk::open(folder).map_err(|source| BackupError::Unwritable {
        path: folder.to_owned(),
        source,
    })
}
