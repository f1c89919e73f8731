//! Durable operations on files and directories.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::TableError;

pub(crate) fn names(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = fs::read_dir(directory)?
        .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<Vec<_>>>()?;
    // Sorted, so that messages name the same entry in every run.
    names.sort();
    Ok(names)
}

/// Creates the directory and its missing parents. Each is durable before anything is created in it.
pub(crate) fn create_durably(directory: &Path) -> Result<(), TableError> {
    if directory.is_dir() {
        return Ok(());
    }
    let parent = directory.parent().unwrap_or(Path::new("/"));
    if parent != directory {
        create_durably(parent)?;
    }
    match fs::create_dir(directory) {
        Ok(()) => sync(parent),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && directory.is_dir() => Ok(()),
        Err(error) => Err(TableError::open("create", directory, error)),
    }
}

pub(crate) fn sync(path: &Path) -> Result<(), TableError> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|error| TableError::open("sync", path, error))
}

pub(crate) fn suffixed(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}
