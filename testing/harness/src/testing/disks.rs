//! Real disk faults: a file system that fills up, and system calls that return errors.
//!
//! Both faults need root, and failing system calls also need `strace`. The tests fail if either is missing: a
//! skip proves nothing.

#![allow(clippy::unwrap_used, reason = "only tests call this, and a panic fails them")]

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

/// An in-memory file system of a few MiB. It is unmounted on drop, even if the test fails.
pub struct SmallDisk {
    folder: TempDir,
}

impl SmallDisk {
    /// Mounts a disk of this size.
    pub fn of_mib(size: usize) -> Self {
        let folder = TempDir::new().unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={size}m"), "unanimo-test"])
            .arg(folder.path())
            .output()
            .unwrap();
        let output = String::from_utf8_lossy(&mounted.stderr).into_owned();
        assert!(
            mounted.status.success(),
            "cannot mount a tmpfs (this test needs root): {output}"
        );
        Self { folder }
    }

    /// The folder where the disk is mounted.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    fn filler(&self) -> PathBuf {
        self.folder.path().join("filler")
    }

    /// Fills the disk to the last byte.
    pub fn fill(&self) {
        let mut file = File::create(self.filler()).unwrap();
        let mut block = vec![0; 1 << 20];
        while !block.is_empty() {
            match file.write(&block) {
                Ok(written) => assert!(written > 0),
                Err(error) => {
                    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull, "{error}");
                    block.truncate(block.len() / 2);
                }
            }
        }
    }

    /// Changes the size of the disk, so that about this share of it is free.
    pub fn leave_free(&self, percent: u64) {
        let used = Command::new("df")
            .args(["--output=used", "--block-size=1K"])
            .arg(self.path())
            .output()
            .unwrap();
        let used = String::from_utf8(used.stdout).unwrap();
        let used: u64 = used.split_whitespace().next_back().unwrap().parse().unwrap();
        let size = used * 100 / (100 - percent);
        let resized = Command::new("mount")
            .args([
                "-t",
                "tmpfs",
                "-o",
                &format!("remount,size={size}k"),
                "unanimo-test",
            ])
            .arg(self.path())
            .status()
            .unwrap();
        assert!(resized.success());
    }

    /// Frees the space that `fill` has taken.
    pub fn free(&self) {
        fs::remove_file(self.filler()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmounts lazily, because a process may still have files open there.
        let _ = Command::new("umount").arg("-l").arg(self.folder.path()).status();
    }
}

/// Injects errors into the system calls of one process, by `strace`.
pub struct FailingCalls {
    strace: Child,
    log: PathBuf,
}

impl FailingCalls {
    /// Makes these system calls of the process fail with an input/output error and without effect.
    pub fn of(process: u32, calls: &str, log: PathBuf) -> Self {
        let mut strace = Command::new("strace")
            .args(["-f", "-y", "-e", &format!("trace={calls}")])
            .args(["-e", &format!("inject={calls}:error=EIO")])
            .args(["-p", &process.to_string(), "-o"])
            .arg(&log)
            .stderr(Stdio::piped())
            .spawn()
            .expect("this test needs strace: apt-get install strace");
        // strace reports when it has attached to all threads.
        let mut output = String::new();
        let mut stderr = BufReader::new(strace.stderr.take().unwrap());
        stderr.read_line(&mut output).unwrap();
        assert!(
            output.contains("attached"),
            "strace failed to attach (it needs root): {output}"
        );
        // Drains strace's messages about new threads, so that strace never blocks on the pipe.
        std::thread::spawn(move || std::io::copy(&mut stderr, &mut std::io::sink()));
        Self { strace, log }
    }

    /// The file of each failed call. Waits for the process to exit.
    pub fn failed_files(mut self) -> Vec<String> {
        // strace exits with the traced process.
        self.strace.wait().unwrap();
        let log = fs::read_to_string(&self.log).unwrap();
        let injected = log.lines().filter(|line| line.contains("(INJECTED)"));
        let file = |line: &str| {
            let (_, rest) = line.split_once('<').unwrap_or_else(|| panic!("no file: {line}"));
            let (file, _) = rest.split_once('>').unwrap_or_else(|| panic!("no file: {line}"));
            file.to_owned()
        };
        injected.map(file).collect()
    }
}

impl Drop for FailingCalls {
    fn drop(&mut self) {
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}
