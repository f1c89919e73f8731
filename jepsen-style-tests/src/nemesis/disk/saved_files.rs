//! Copies the files of a process, and restores them after a fault.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tempfile::TempDir;

use super::run_program;
use crate::cluster::{Cluster, Member};

/// A copy of a process's folder, made while the process is down. Kept beside the data folder until it is
/// dropped.
pub(super) struct FolderCopy {
    copy: TempDir,
    folder: PathBuf,
}

impl FolderCopy {
    /// Copies a part of a process's data folder; all of it if `part` is empty. The process must be stopped.
    pub(super) async fn of(cluster: &Cluster, member: Member, part: &str) -> io::Result<Self> {
        let data = cluster.data(member);
        let Some(beside) = data.parent() else {
            return Err(io::Error::other("the data folder has no parent"));
        };
        let copy = tempfile::Builder::new()
            .prefix(&format!("saved-{member}-"))
            .tempdir_in(beside)?;
        let folder = match part {
            "" => data,
            part => data.join(part),
        };
        let saved = Self { copy, folder };
        // Sparse, because journals are preallocated and mostly zeros.
        copy_all("always", &saved.folder, saved.copy.path()).await?;
        Ok(saved)
    }

    pub(super) fn copied(&self) -> &Path {
        self.copy.path()
    }

    /// Replaces the folder's content with the copy, and syncs it, because the process had synced the original
    /// files.
    pub(super) async fn restore(&self) -> io::Result<()> {
        clear(&self.folder)?;
        // Not sparse, because the journal's preallocated space must remain writable when the disk is full.
        copy_all("never", self.copy.path(), &self.folder).await?;
        sync(&self.folder).await
    }
}

/// Deletes the content of a folder.
pub(super) fn clear(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        // Created by the file system.
        if entry.file_name() == "lost+found" {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

/// Syncs the file system of this folder.
pub(super) async fn sync(folder: &Path) -> io::Result<()> {
    run_program("sync", [Path::new("--file-system"), folder]).await?;
    Ok(())
}

async fn copy_all(holes: &str, from: &Path, to: &Path) -> io::Result<()> {
    let holes = format!("--sparse={holes}");
    let from = from.join(".");
    let arguments = [Path::new("--archive"), Path::new(&holes), &from, to];
    run_program("cp", arguments).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_restored_folder_has_exactly_the_saved_content() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("p1");
        fs::create_dir_all(folder.join("journal")).unwrap();
        fs::write(folder.join("journal/segment"), [[7; 4096], [0; 4096]].concat()).unwrap();
        fs::write(folder.join("formed"), "yes").unwrap();
        let copy = tempfile::tempdir_in(parent.path()).unwrap();
        let saved = FolderCopy {
            copy,
            folder: folder.clone(),
        };
        copy_all("always", &folder, saved.copy.path()).await.unwrap();
        fs::write(folder.join("journal/segment"), "damaged").unwrap();
        fs::write(folder.join("journal/more"), "new").unwrap();
        fs::create_dir(folder.join("table.damaged-1")).unwrap();
        saved.restore().await.unwrap();
        let mut names: Vec<_> = fs::read_dir(&folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        names.sort();
        assert_eq!(names, ["formed", "journal"]);
        let segment = fs::read(folder.join("journal/segment")).unwrap();
        assert_eq!(segment, [[7; 4096], [0; 4096]].concat());
        assert!(!folder.join("journal/more").exists());
        clear(&folder).unwrap();
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
    }
}
