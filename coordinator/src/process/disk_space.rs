//! Free disk space, for admission, the status and the gauges of a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use unanimo_journal::DiskExecutor;

/// The free space on the disk of a folder, as of the last read. All reads but the first run in the
/// background, because an unreachable network disk blocks them.
#[derive(Clone)]
pub(crate) struct DiskSpaceReader {
    disk: Arc<Disk>,
    background: DiskExecutor,
}

struct Disk {
    read: Box<dyn Fn() -> DiskSpace + Send + Sync>,
    is_being_read: AtomicBool,
    latest: Mutex<DiskSpace>,
}

/// In bytes. Zeros if the system does not provide them, as in a simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskSpace {
    /// The space that this process may still use.
    pub(crate) available: u64,
    pub(crate) size: u64,
    /// The available space that the node needs to go on without new transactions.
    pub(crate) reserve: u64,
}

impl DiskSpace {
    pub(crate) fn is_low(self) -> bool {
        self.available < self.reserve
    }
}

impl DiskSpaceReader {
    /// `reserve` computes the reserve from the size of the disk.
    pub(crate) fn of(
        folder: PathBuf,
        reserve: impl Fn(u64) -> u64 + Send + Sync + 'static,
        background: DiskExecutor,
    ) -> Self {
        let read = move || {
            let disk = statvfs(folder.as_path()).ok().filter(|disk| disk.blocks() > 0);
            disk.map_or(DiskSpace::default(), |disk| {
                let block = disk.fragment_size();
                let size = disk.blocks() * block;
                DiskSpace {
                    available: disk.blocks_available() * block,
                    size,
                    reserve: reserve(size),
                }
            })
        };
        Self::new(read, background)
    }

    fn new(read: impl Fn() -> DiskSpace + Send + Sync + 'static, background: DiskExecutor) -> Self {
        let disk = Disk {
            latest: Mutex::new(read()),
            read: Box::new(read),
            is_being_read: AtomicBool::new(false),
        };
        Self {
            disk: Arc::new(disk),
            background,
        }
    }

    /// Starts a new read, unless the last one is still running.
    pub(crate) fn refresh(&self) {
        if self.disk.is_being_read.swap(true, Ordering::Acquire) {
            return;
        }
        let disk = Arc::clone(&self.disk);
        let read = move || {
            let space = (disk.read)();
            *disk.latest.lock() = space;
            disk.is_being_read.store(false, Ordering::Release);
        };
        match self.background {
            DiskExecutor::Threads => drop(tokio::task::spawn_blocking(read)),
            DiskExecutor::Tasks | DiskExecutor::SlowTasks(_) => read(),
        }
    }

    pub(crate) fn latest(&self) -> DiskSpace {
        *self.disk.latest.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_disk_that_hangs_blocks_no_task() {
        let (answer, answers) = channel();
        let answers = Mutex::new(answers);
        let room = |available| DiskSpace {
            available,
            size: 10,
            reserve: 1,
        };
        answer.send(room(5)).unwrap();
        let read = move || {
            let answer = answers.lock().recv_timeout(Duration::from_secs(60));
            answer.unwrap()
        };
        let disk = DiskSpaceReader::new(read, DiskExecutor::Threads);
        // Only the first of these calls starts a read.
        for _ in 0..3 {
            disk.refresh();
            assert_eq!(disk.latest(), room(5));
        }
        answer.send(room(4)).unwrap();
        while disk.latest() != room(4) {
            tokio::task::yield_now().await;
        }
    }
}
