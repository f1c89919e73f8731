//! Receives, checks and opens backup files on the operator's machine. No existing file is overwritten.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tonic::Streaming;
use unanimo_journal::{Disk as _, DiskFile, RealDisk};
use unanimo_proto::v1::BackupPiece;
use unanimo_transport::{Clock as _, SystemClock};

use super::BackupError;
use crate::ids::{IdSource as _, RandomIds};
use crate::raft::BackupContents;

/// Timeout for each piece. Long, because the node takes a snapshot before it sends the first piece.
const PIECE_TIMEOUT: Duration = Duration::from_secs(900);

/// Opens a backup and reads all of it. Changes nothing.
pub(super) fn open(file: &Path) -> Result<(Arc<dyn DiskFile>, BackupContents), BackupError> {
    // Accepts only regular files: a pipe reports a length of 0, so an intact backup would count as damaged.
    // Opening a named pipe may also block.
    if fs::metadata(file).is_ok_and(|metadata| !metadata.is_file()) {
        return Err(BackupError::Unreadable {
            file: file.to_owned(),
            source: io::Error::other("not a regular file; save a piped backup to a file first"),
        });
    }
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let opened = RealDisk::open_read_only(folder_of(file)).and_then(|folder| folder.open(&name));
    let read = opened.and_then(|opened| Ok((Arc::clone(&opened), BackupContents::read(opened)?)));
    read.map_err(|source| {
        let file = file.to_owned();
        match source.kind() {
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => BackupError::Unusable { file, source },
            _ => BackupError::Unreadable { file, source },
        }
    })
}

/// Refuses a target that is an existing file, a missing folder, or `-`.
pub(super) fn check_target(to: &Path) -> Result<(), BackupError> {
    if to.as_os_str() == "-" {
        let reason = "a backup cannot go to standard output; name a file or a folder";
        return Err(unwritable(to, io::Error::other(reason)));
    }
    if to.is_dir() {
        return Ok(());
    }
    if to.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(unwritable(to, ErrorKind::NotFound.into()));
    }
    // A dangling link counts as a file that exists.
    match fs::symlink_metadata(to) {
        Ok(_) => Err(exists(to)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(unwritable(to, error)),
    }
}

/// Saves a backup as `to` or, if that is a folder, under a generated name in it. The file gets its name once
/// it is fsynced and checked.
pub(super) async fn save(
    pieces: Streaming<BackupPiece>,
    to: &Path,
) -> Result<(PathBuf, BackupContents), BackupError> {
    let is_folder = to.is_dir();
    let folder = if is_folder { to } else { folder_of(to) };
    // The name is random, because a process id is not unique among containers that share the folder.
    let name = format!("unanimo-{:032x}.unfinished", RandomIds.random());
    let unfinished = PartialFile(folder.join(name));
    write(pieces, &unfinished.0).await?;
    let (_, contents) = open(&unfinished.0)?;
    let file = if is_folder {
        let now = SystemClock.now().date().to_string();
        let now = now.replace(" UTC", "").replace(' ', "-").replace(':', "");
        folder.join(format!("{}-{now}.backup", contents.cluster))
    } else {
        to.to_owned()
    };
    publish(&unfinished.0, &file)?;
    Ok((file, contents))
}

/// Gives a complete backup its name, but never replaces a file that another process has created under this
/// name meanwhile.
fn publish(unfinished: &Path, file: &Path) -> Result<(), BackupError> {
    match OpenOptions::new().write(true).create_new(true).open(file) {
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Err(exists(file)),
        Err(error) => return Err(unwritable(file, error)),
    }
    let renamed = fs::rename(unfinished, file).inspect_err(|_| {
        // Removes the empty file that has reserved the name.
        let _ = fs::remove_file(file);
    });
    let published = renamed.and_then(|()| File::open(folder_of(file))?.sync_all());
    published.map_err(|source| unwritable(file, source))
}

/// Drop guard: removes the file unless it was renamed.
struct PartialFile(PathBuf);

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

async fn write(mut pieces: Streaming<BackupPiece>, to: &Path) -> Result<(), BackupError> {
    // A backup is readable only by its owner, because it contains the names of clients and their idempotency
    // keys.
    let created = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(to);
    let mut file = created.map_err(|source| unwritable(to, source))?;
    loop {
        let piece = match timeout(PIECE_TIMEOUT, pieces.message()).await {
            Ok(Ok(piece)) => piece,
            Ok(Err(error)) => return Err(BackupError::Interrupted(unanimo_proto::describe(&error))),
            Err(_) => {
                return Err(BackupError::Interrupted(format!(
                    "the stream timed out after {PIECE_TIMEOUT:?} without data"
                )));
            }
        };
        let Some(piece) = piece else { break };
        file.write_all(&piece.data)
            .map_err(|source| unwritable(to, source))?;
    }
    file.sync_all().map_err(|source| unwritable(to, source))
}

fn exists(file: &Path) -> BackupError {
    let file = file.to_owned();
    BackupError::Exists { file }
}

fn folder_of(file: &Path) -> &Path {
    match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        Some(_) | None => Path::new("."),
    }
}

fn unwritable(path: &Path, source: io::Error) -> BackupError {
    let path = path.to_owned();
    BackupError::Unwritable { path, source }
}
