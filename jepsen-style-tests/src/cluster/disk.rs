//! File systems in image files, one for each process, for faults that affect a whole disk.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Nominal size of a disk. The image is sparse.
const SIZE: u64 = 256 << 20;
/// Prefix of an image's file name. The id of the process that created the image follows it.
const PREFIX: &str = "jepsen-";
/// The sysfs attribute that holds the path of a loop device's image file.
const BACKING_FILE: &str = "loop/backing_file";

/// A private file system: an ext4 image, mounted through a loop device. It is unmounted on drop; the image
/// remains.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    folder: PathBuf,
}

/// The reason why this machine cannot mount such disks, found by trying it once. None if it can.
pub fn unavailable() -> Option<String> {
    static TRIED: OnceLock<Option<String>> = OnceLock::new();
    let tried = TRIED.get_or_init(|| {
        let tried = tempfile::tempdir().and_then(|folder| Disk::create(folder.path(), "try"));
        tried
            .err()
            .map(|error| format!("cannot create a loop-mounted disk (needs root and mkfs.ext4): {error}"))
    });
    tried.clone()
}

/// Unmounts disks left behind by runs that have exited.
pub fn sweep() {
    let Ok(devices) = fs::read_dir("/sys/block") else {
        return;
    };
    for device in devices.flatten() {
        let Ok(image) = fs::read_to_string(device.path().join(BACKING_FILE)) else {
            continue;
        };
        if creator_pid(Path::new(image.trim())).is_some_and(|creator| !exists(creator)) {
            let device = Path::new("/dev").join(device.file_name());
            tracing::warn!(device = %device.display(), "unmounting a disk of an earlier run");
            if let Err(error) = unmount_lazily(&device) {
                tracing::warn!(%error, "cannot unmount a disk of an earlier run");
            }
        }
    }
}

impl Disk {
    /// Creates an empty disk and mounts it at the folder of this name in `parent`, beside its image.
    pub(super) fn create(parent: &Path, name: &str) -> io::Result<Self> {
        let image = parent.join(format!("{PREFIX}{}-{name}.ext4", std::process::id()));
        let folder = parent.join(name);
        fs::create_dir_all(&folder)?;
        File::create(&image)?.set_len(SIZE)?;
        // A small journal, and no initialisation in the background after the first mount.
        run(Command::new("mkfs.ext4")
            .args([
                "-q",
                "-F",
                "-J",
                "size=4",
                "-E",
                "lazy_itable_init=0,lazy_journal_init=0",
            ])
            .arg(&image))?;
        let disk = Self { image, folder };
        disk.mount()?;
        Ok(disk)
    }

    /// Allocates space after the end of a file on this disk, so that appends succeed while the disk is full.
    pub fn reserve_appends(file: &Path, bytes: u64) -> io::Result<()> {
        let length = fs::metadata(file)?.len() + bytes;
        run(Command::new("fallocate")
            .args(["--keep-size", "--length", &length.to_string()])
            .arg(file))
    }

    /// Deletes the image. Its space is released when the disk is unmounted.
    pub(super) fn discard(&self) -> io::Result<()> {
        fs::remove_file(&self.image)
    }

    /// The image file, which holds everything that was written to the disk.
    pub fn image(&self) -> &Path {
        &self.image
    }

    /// The mount point.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The loop device, while it is mounted.
    pub fn device(&self) -> io::Result<Option<PathBuf>> {
        let folder = fs::canonicalize(&self.folder)?;
        Ok(mounts()?
            .into_iter()
            .find(|(_, mounted)| *mounted == folder)
            .map(|(device, _)| device))
    }

    /// Mounts the disk. If it was not unmounted cleanly, ext4 replays its journal.
    pub fn mount(&self) -> io::Result<()> {
        // Unmounting also releases the loop device.
        run(Command::new("mount")
            .args(["-t", "ext4", "-o", "loop,discard"])
            .arg(&self.image)
            .arg(&self.folder))
    }

    /// Unmounts the disk. No process may have open files on it.
    pub fn unmount(&self) -> io::Result<()> {
        run(Command::new("umount").arg(&self.folder))
    }

    /// Remounts the disk with an option such as `ro` or `rw`, while processes use it.
    pub fn remount(&self, option: &str) -> io::Result<()> {
        run(Command::new("mount")
            .args(["-o", &format!("remount,{option}")])
            .arg(&self.folder))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let unmounted = match self.device() {
            Ok(None) => Ok(()),
            Ok(Some(device)) => self.unmount().or_else(|_| unmount_lazily(&device)),
            Err(error) => Err(error),
        };
        if let Err(error) = unmounted {
            tracing::error!(disk = %self.folder.display(), %error, "cannot unmount a disk");
        }
    }
}

/// Unmounts a device lazily: it is released once no process uses it.
fn unmount_lazily(device: &Path) -> io::Result<()> {
    for (_, folder) in mounts()?.into_iter().filter(|(mounted, _)| mounted == device) {
        run(Command::new("umount").arg("--lazy").arg(&folder))?;
    }
    Ok(())
}

/// All mounts: device and folder.
fn mounts() -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let text = fs::read_to_string("/proc/self/mounts")?;
    let mounts = text.lines().filter_map(|line| {
        let mut fields = line.split(' ').map(unescape);
        Some((fields.next()?.into(), fields.next()?.into()))
    });
    Ok(mounts.collect())
}

/// Decodes the kernel's escapes, such as `\040` for a space.
fn unescape(field: &str) -> String {
    let mut parts = field.split('\\');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.get(..3).and_then(|code| u8::from_str_radix(code, 8).ok()) {
            Some(code) => {
                text.push(char::from(code));
                text.push_str(&part[3..]);
            }
            None => {
                text.push('\\');
                text.push_str(part);
            }
        }
    }
    text
}

/// The id of the process that created an image. None for images of other programs.
fn creator_pid(image: &Path) -> Option<u32> {
    // The kernel appends "(deleted)" if the file was deleted while mounted.
    let name = image.file_name()?.to_str()?;
    let (process, _) = name.strip_prefix(PREFIX)?.split_once('-')?;
    name.contains(".ext4").then(|| process.parse().ok())?
}

/// Whether a process with this id exists. If the id was reused, the disk remains mounted for longer.
fn exists(process: u32) -> bool {
    Path::new("/proc").join(process.to_string()).exists()
}

fn run(command: &mut Command) -> io::Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .output()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run {program}: {error}")))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "{program} failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )))
    }
}
