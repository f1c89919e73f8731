//! The disk under the data folder: whether it is persistent, and the number of bytes written to it.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// File systems in memory, where a forced write has no effect.
const IN_MEMORY: [&str; 3] = ["tmpfs", "ramfs", "devtmpfs"];

/// The data folder is unsuitable.
#[derive(Debug, Error)]
pub enum DataFolderError {
    /// The folder is in memory.
    #[error(
        "{} is kept in memory ({kind}), where forced writes have no effect; name a folder on a disk with --data",
        folder.display()
    )]
    InMemory {
        /// The folder that was to hold the data.
        folder: PathBuf,
        /// The type of its file system, such as `tmpfs`.
        kind: String,
    },
    /// The folder or the list of mounts cannot be read.
    #[error("cannot use the folder {} (--data): {source}", folder.display())]
    Unusable {
        /// The folder that was to hold the data.
        folder: PathBuf,
        /// The error that the operating system reported.
        source: io::Error,
    },
}

/// Chooses the data folder: `named` if it is given, otherwise the system's temporary folder. If the temporary
/// folder is in memory or unusable, falls back to the folder of this program.
pub fn folder_on_disk(named: Option<&Path>, executable: &Path) -> Result<PathBuf, DataFolderError> {
    if let Some(named) = named {
        return on_disk(named);
    }
    let executable_folder = executable.parent().unwrap_or(Path::new("."));
    on_disk(&std::env::temp_dir()).or_else(|_| on_disk(executable_folder))
}

fn on_disk(folder: &Path) -> Result<PathBuf, DataFolderError> {
    let unusable = |source| DataFolderError::Unusable {
        folder: folder.to_owned(),
        source,
    };
    let folder = folder.canonicalize().map_err(unusable)?;
    let mounts = fs::read_to_string("/proc/self/mounts").map_err(unusable)?;
    match kind_of(&folder, &mounts) {
        Some(kind) if IN_MEMORY.contains(&kind) => Err(DataFolderError::InMemory {
            kind: kind.to_owned(),
            folder,
        }),
        Some(_) | None => Ok(folder),
    }
}

/// The type of a folder's file system. The longest mount point that contains the folder wins, and among equal
/// ones the last mount.
fn kind_of<'a>(folder: &Path, mounts: &'a str) -> Option<&'a str> {
    let mount = |line: &'a str| {
        let mut fields = line.split(' ').skip(1);
        // The kernel escapes a space in a mount point.
        Some((fields.next()?.replace(r"\040", " "), fields.next()?))
    };
    let ancestors = mounts
        .lines()
        .filter_map(mount)
        .filter(|(mount_point, _)| folder.starts_with(mount_point));
    ancestors
        .max_by_key(|(mount_point, _)| mount_point.len())
        .map(|(_, kind)| kind)
}

/// Bytes written so far to the block device that holds a folder. None if the system does not report them, as
/// for overlay file systems.
///
/// The `write_bytes` counter of a process is unsuitable: it counts whole folios of the page cache, which can
/// be megabytes in size.
pub(crate) fn written_bytes(folder: &Path) -> Option<u64> {
    let device = fs::metadata(folder).ok()?.dev();
    // Linux's encoding of device numbers.
    let major = ((device >> 8) & 0xfff) | ((device >> 32) & !0xfff);
    let minor = (device & 0xff) | ((device >> 12) & !0xff);
    let counters = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    sectors_written(&counters).map(|sectors| sectors * 512)
}

fn sectors_written(counters: &str) -> Option<u64> {
    counters.split_ascii_whitespace().nth(6)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_sectors_are_the_seventh_field() {
        let counters =
            "   87160     6099  4684978   132691  1161671   226201 43770928   431583        0   146192";
        assert_eq!(sectors_written(counters), Some(43_770_928));
        assert_eq!(sectors_written("1 2 3"), None);
    }

    #[test]
    fn the_longest_mount_prefix_wins() {
        let mounts =
            "/dev/vda / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n/dev/vdb /tmp/my\\040disk xfs rw 0 0\n";
        let kind = |folder: &str| kind_of(Path::new(folder), mounts);
        assert_eq!(kind("/home/user"), Some("ext4"));
        assert_eq!(kind("/tmpfiles"), Some("ext4"));
        assert_eq!(kind("/tmp/a"), Some("tmpfs"));
        assert_eq!(kind("/tmp/my disk/a"), Some("xfs"));
    }

    #[test]
    fn a_folder_in_memory_is_refused_with_the_remedy() {
        let error = on_disk(Path::new("/dev/shm")).unwrap_err().to_string();
        assert!(error.contains("/dev/shm") && error.contains("--data"), "{error}");
    }
}
