//! Writes the files of `unanimo cert`. A new private key is readable only by the file's owner.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use super::error::CertError;

/// The read permission of a file.
#[derive(Clone, Copy)]
pub(super) enum Readers {
    Owner,
    All,
}

pub(super) fn exists(folder: &Path) -> Result<bool, CertError> {
    let exists = folder.try_exists();
    exists.map_err(|error| CertError::reading(folder, error))
}

/// Makes a folder and its missing parents, durably.
pub(super) fn make_folder(folder: &Path, readers: Readers) -> Result<(), CertError> {
    let mut builder = fs::DirBuilder::new();
    let mode = match readers {
        Readers::Owner => 0o700,
        Readers::All => 0o755,
    };
    let missing: Vec<&Path> = folder.ancestors().take_while(|path| !path.exists()).collect();
    let made = builder.recursive(true).mode(mode).create(folder);
    let synced = made.and_then(|()| missing.into_iter().try_for_each(sync_parent));
    synced.map_err(|error| CertError::writing(folder, error))
}

/// Renames a file or a folder within its parent, durably.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    // `Path::parent` is empty for a bare name.
    File::open(path.with_file_name("."))?.sync_all()
}

/// Writes a file atomically: readers find the old text or the new one. The new file inherits owner, group and
/// mode from the old one, because the process that reads it may run as another user.
pub(super) fn write(file: &Path, text: &str, readers: Readers) -> Result<(), CertError> {
    let unfinished = file.with_extension("unfinished");
    let written = metadata(file)
        .and_then(|replaced| write_new(&unfinished, text, readers, replaced.as_ref()))
        .and_then(|()| rename(&unfinished, file));
    written.map_err(|error| {
        // Ignores errors, because the temporary file may never have been created.
        let _ = fs::remove_file(&unfinished);
        CertError::writing(file, error)
    })
}

/// None if there is no such file.
fn metadata(file: &Path) -> io::Result<Option<Metadata>> {
    match fs::metadata(file) {
        Ok(metadata) => Ok(Some(metadata)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn write_new(file: &Path, text: &str, readers: Readers, replaced: Option<&Metadata>) -> io::Result<()> {
    let mode = match readers {
        Readers::Owner => 0o600,
        Readers::All => 0o644,
    };
    // A killed command may have left the file, with other permissions.
    match fs::remove_file(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(file)?;
    if let Some(replaced) = replaced {
        let own = file.metadata()?;
        if (own.uid(), own.gid()) != (replaced.uid(), replaced.gid()) {
            fchown(&file, Some(replaced.uid()), Some(replaced.gid()))?;
        }
        file.set_permissions(replaced.permissions())?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
