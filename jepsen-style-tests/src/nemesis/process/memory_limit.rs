//! Memory limits for running processes, using cgroups v1 or v2.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;

/// The memory controller of cgroups v1.
const CGROUP_V1: &str = "/sys/fs/cgroup/memory";
/// The mount points of cgroups v2, alone or beside v1.
const CGROUP_V2: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
/// Prefix of a group's name, followed by the id of the process that created it.
const PREFIX: &str = "jepsen-";
/// How long to wait for the threads of a killed process to leave its group.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Limits a process's further allocations by moving it to a new control group, where its earlier allocations
/// do not count. Dropping this value removes the limit.
#[derive(Debug)]
pub(super) struct MemoryLimit {
    process: u32,
    group: PathBuf,
    files: &'static ControlFiles,
    /// The process's original group.
    before: PathBuf,
    lifted: bool,
}

/// The control files of a cgroup version.
#[derive(Debug, PartialEq, Eq)]
struct ControlFiles {
    limit: &'static str,
    /// The file that counts how often the limit was hit, and the prefix of the line with that count. The
    /// prefix is empty if the file has only one line.
    hits: (&'static str, &'static str),
}

static V1_FILES: ControlFiles = ControlFiles {
    limit: "memory.limit_in_bytes",
    hits: ("memory.failcnt", ""),
};

static V2_FILES: ControlFiles = ControlFiles {
    limit: "memory.max",
    hits: ("memory.events", "max "),
};

/// The reason why this machine cannot limit memory, found by creating a control group. None if it can.
pub(super) fn unavailable() -> Option<String> {
    let tried = ControlGroup::make();
    match tried {
        Ok(group) => fs::remove_dir(&group.folder)
            .err()
            .map(|error| format!("cannot remove a control group: {error}")),
        Err(error) => Some(format!(
            "cannot create a memory control group (needs root): {error}"
        )),
    }
}

/// A control group without processes.
struct ControlGroup {
    folder: PathBuf,
    files: &'static ControlFiles,
}

impl ControlGroup {
    fn make() -> io::Result<Self> {
        static MADE: AtomicU64 = AtomicU64::new(0);
        let (parent, files) = parent()?;
        sweep(parent);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let folder = parent.join(format!("{PREFIX}{}-{number}", std::process::id()));
        fs::create_dir(&folder)?;
        let group = Self { folder, files };
        match fs::metadata(group.folder.join(files.limit)) {
            Ok(_) => Ok(group),
            Err(error) => {
                fs::remove_dir(&group.folder)?;
                Err(error)
            }
        }
    }
}

/// The folder for groups with a memory limit.
fn parent() -> io::Result<(&'static Path, &'static ControlFiles)> {
    let v1_root = Path::new(CGROUP_V1);
    if v1_root.join(V1_FILES.limit).exists() {
        return Ok((v1_root, &V1_FILES));
    }
    for v2_root in CGROUP_V2.map(Path::new) {
        let controllers = fs::read_to_string(v2_root.join("cgroup.controllers")).unwrap_or_default();
        if controllers.split_whitespace().any(|name| name == "memory") {
            fs::write(v2_root.join("cgroup.subtree_control"), "+memory")?;
            return Ok((v2_root, &V2_FILES));
        }
    }
    Err(io::Error::other("no memory controller found"))
}

/// Removes the groups of runs that have exited. Groups with processes are kept.
fn sweep(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let creator = name
            .to_str()
            .and_then(|name| name.strip_prefix(PREFIX)?.split_once('-'))
            .and_then(|(creator, _)| creator.parse::<u32>().ok());
        let is_gone = |creator: u32| !Path::new("/proc").join(creator.to_string()).exists();
        if creator.is_some_and(is_gone)
            && let Err(error) = fs::remove_dir(entry.path())
        {
            tracing::warn!(%error, group = %entry.path().display(), "cannot remove a control group of an earlier run");
        }
    }
}

impl MemoryLimit {
    /// Limits further allocations of the process to `more` bytes.
    pub(super) fn impose(process: u32, more: u64) -> io::Result<Self> {
        let ControlGroup { folder, files } = ControlGroup::make()?;
        let mut limit = Self {
            process,
            group: folder,
            files,
            before: PathBuf::new(),
            lifted: false,
        };
        limit.before = limit.group_before()?;
        fs::write(limit.group.join(files.limit), more.to_string())?;
        limit.move_to(&limit.group)?;
        Ok(limit)
    }

    /// How often the process reached the limit.
    pub(super) fn hits(&self) -> u64 {
        let (file, word) = self.files.hits;
        let text = fs::read_to_string(self.group.join(file)).unwrap_or_default();
        let count = text.lines().find_map(|line| line.strip_prefix(word));
        count
            .and_then(|count| count.trim().parse().ok())
            .unwrap_or_default()
    }

    /// Moves the process back to its original group, if it is still running, and removes the limit.
    /// Idempotent. Blocks while the process exits.
    pub(super) fn lift(&mut self) -> io::Result<()> {
        if self.lifted {
            return Ok(());
        }
        self.lifted = true;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            let removed = self.remove_group();
            // The kernel does not move a process that is exiting, and its group stays busy until the last
            // thread has ended.
            let code = removed.as_ref().err().and_then(io::Error::raw_os_error);
            let is_exiting = matches!(code.map(Errno::from_raw), Some(Errno::EBUSY | Errno::ESRCH));
            if !is_exiting || Instant::now() >= deadline {
                return removed;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn remove_group(&self) -> io::Result<()> {
        if !fs::read_to_string(self.group.join("cgroup.procs"))?.is_empty() {
            self.move_to(&self.before)?;
        }
        fs::remove_dir(&self.group)
    }

    fn move_to(&self, group: &Path) -> io::Result<()> {
        fs::write(group.join("cgroup.procs"), self.process.to_string())
    }

    /// The process's current group in this cgroup version.
    fn group_before(&self) -> io::Result<PathBuf> {
        let root = self.group.parent().unwrap_or(&self.group);
        let text = fs::read_to_string(format!("/proc/{}/cgroup", self.process))?;
        let is_v1 = *self.files == V1_FILES;
        let is_our_hierarchy = |line: &&str| match is_v1 {
            true => line
                .split(':')
                .nth(1)
                .is_some_and(|names| names.split(',').any(|name| name == "memory")),
            false => line.starts_with("0::"),
        };
        let path = text
            .lines()
            .find(is_our_hierarchy)
            .and_then(|line| line.splitn(3, ':').nth(2));
        Ok(root.join(path.unwrap_or_default().trim_start_matches('/')))
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        if let Err(error) = self.lift() {
            tracing::warn!(%error, group = %self.group.display(), "cannot remove a memory limit");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_limit_of_an_exiting_process_is_lifted() {
        assert_eq!(unavailable(), None);
        for _ in 0..10 {
            // `dd` allocates a large buffer and blocks on the pipe. Its exit is slow, because the kernel
            // needs some milliseconds to free the buffer.
            let mut command = Command::new("dd");
            command
                .args(["if=/dev/zero", "bs=64M", "count=1"])
                .stdout(Stdio::piped());
            let mut process = command.spawn().unwrap();
            process.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            let mut limit = MemoryLimit::impose(process.id(), 1 << 30).unwrap();
            process.kill().unwrap();
            thread::yield_now();
            let lifted = limit.lift();
            process.wait().unwrap();
            lifted.unwrap();
            assert!(!limit.group.exists());
        }
    }
}
