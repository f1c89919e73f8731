//! Ownership of data folders that root prepares for a node that runs as another user.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

/// File systems may have this folder at their root.
pub(super) const LOST_AND_FOUND: &str = "lost+found";
const ROOT: u32 = 0;

/// Drop guard: transfers ownership of files that root has written in a data folder to the folder's owner.
/// Otherwise a node that runs as that user could not use them.
pub(super) struct FolderOwner {
    folder: PathBuf,
    /// The parents that are created with the folder.
    missing_parents: Vec<PathBuf>,
    user: u32,
    group: u32,
}

impl FolderOwner {
    /// The owner of a folder or, if it is missing, of the folder in which it will be created.
    pub(super) fn of(folder: &Path) -> Self {
        let existing = folder.ancestors().find_map(|path| {
            // The last ancestor of a relative path is empty.
            let is_here = path.as_os_str().is_empty();
            fs::metadata(if is_here { Path::new(".") } else { path }).ok()
        });
        let parents = folder.ancestors().skip(1);
        let missing =
            parents.take_while(|path| !path.as_os_str().is_empty() && fs::symlink_metadata(path).is_err());
        Self {
            folder: folder.to_owned(),
            missing_parents: missing.map(Path::to_owned).collect(),
            user: existing.as_ref().map_or(ROOT, MetadataExt::uid),
            group: existing.as_ref().map_or(ROOT, MetadataExt::gid),
        }
    }

    fn chown_all(&self) -> io::Result<()> {
        // The data folder may be a link to a folder on another disk.
        self.chown_recursively(&fs::canonicalize(&self.folder)?)?;
        for parent in &self.missing_parents {
            if fs::symlink_metadata(parent)?.uid() == ROOT {
                lchown(parent, Some(self.user), Some(self.group))?;
            }
        }
        Ok(())
    }

    fn chown_recursively(&self, path: &Path) -> io::Result<()> {
        let found = fs::symlink_metadata(path)?;
        if found.uid() == ROOT {
            lchown(path, Some(self.user), Some(self.group))?;
        }
        if found.is_dir() {
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                if entry.file_name() != LOST_AND_FOUND {
                    self.chown_recursively(&entry.path())?;
                }
            }
        }
        Ok(())
    }
}

impl Drop for FolderOwner {
    fn drop(&mut self) {
        if self.user == ROOT {
            return;
        }
        match self.chown_all() {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                let folder = self.folder.display();
                tracing::warn!(%folder, user = self.user, %error, "cannot change the owner of the files in the data folder; run chown");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    const USER: u32 = 65_534;

    #[test]
    fn chown_follows_a_symlinked_data_folder() {
        let parent = tempfile::tempdir().unwrap();
        let (folder, link) = (parent.path().join("disk"), parent.path().join("data"));
        fs::create_dir(&folder).unwrap();
        symlink(&folder, &link).unwrap();
        chown(&folder, Some(USER), None).expect("this test needs root, to change the owner of a folder");
        let owner = FolderOwner::of(&link);
        let file = folder.join("formed");
        fs::write(&file, "").unwrap();
        drop(owner);
        assert_eq!(fs::metadata(&file).unwrap().uid(), USER);
    }

    #[test]
    fn chown_includes_created_parents() {
        let parent = tempfile::tempdir().unwrap();
        chown(parent.path(), Some(USER), None)
            .expect("this test needs root, to change the owner of a folder");
        let folder = parent.path().join("a/b/data");
        let owner = FolderOwner::of(&folder);
        fs::create_dir_all(&folder).unwrap();
        drop(owner);
        for name in ["a", "a/b", "a/b/data"] {
            assert_eq!(
                fs::metadata(parent.path().join(name)).unwrap().uid(),
                USER,
                "{name}"
            );
        }
    }
}
