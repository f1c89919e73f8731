//! Gives an individual process a wrong wall clock, using libfaketime.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use unanimo_harness::StartOptions;

/// Folders of the library in common distributions.
const FOLDERS: [&str; 6] = [
    "/usr/lib/x86_64-linux-gnu/faketime",
    "/usr/lib/aarch64-linux-gnu/faketime",
    "/usr/lib64/faketime",
    "/usr/lib/faketime",
    "/usr/local/lib/faketime",
    "/lib/faketime",
];
/// The library's variant for multi-threaded programs.
const LIBRARY: &str = "libfaketimeMT.so.1";

/// Controls the wall clock of a process that runs under libfaketime, through a file. The process's monotonic
/// clock is unchanged. Dropping this value removes the file and the library's shared memory.
#[derive(Debug)]
pub(super) struct FakeClock {
    file: PathBuf,
    processes: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ClockSkew {
    /// An offset in milliseconds.
    Offset(i64),
    /// A speed factor, from the start of the process.
    Rate(f64),
}

/// The reason why this machine does not support such clocks. None if it does.
pub(super) fn unavailable() -> Option<String> {
    match library() {
        Some(_) => None,
        None => Some(format!("{LIBRARY} not found: install the package libfaketime")),
    }
}

fn library() -> Option<PathBuf> {
    let candidates = FOLDERS.map(|folder| Path::new(folder).join(LIBRARY));
    candidates.into_iter().find(|library| library.exists())
}

impl FakeClock {
    /// Creates the control file, with an offset of zero.
    pub(super) fn new(file: PathBuf) -> io::Result<Self> {
        let clock = Self {
            file,
            processes: Vec::new(),
        };
        clock.set(ClockSkew::Offset(0))?;
        Ok(clock)
    }

    /// The environment for a process with this clock.
    pub(super) fn start_options(&self) -> io::Result<StartOptions> {
        let library = library().ok_or_else(|| io::Error::other(unavailable().unwrap_or_default()))?;
        let variables = [
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.display().to_string()),
            // Changes take effect without a delay.
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("NO_FAKE_STAT", "1".to_owned()),
        ];
        Ok(StartOptions {
            wrapper: Vec::new(),
            environment: variables.map(|(name, value)| (name.to_owned(), value)).to_vec(),
        })
    }

    /// Adds a process that uses this clock.
    pub(super) fn add_process(&mut self, process: u32) {
        self.processes.push(process);
    }

    /// Replaces the clock's current offset or rate.
    pub(super) fn set(&self, wrong: ClockSkew) -> io::Result<()> {
        let next = self.file.with_extension("next");
        fs::write(&next, wrong.text())?;
        // Replaced by an atomic rename, so that no process reads a partial file.
        fs::rename(next, &self.file)
    }
}

impl ClockSkew {
    fn text(self) -> String {
        match self {
            Self::Offset(ms) => format!("{}.{:03}\n", Seconds(ms), ms.unsigned_abs() % 1000),
            Self::Rate(rate) => format!("+0 x{rate:.3}\n"),
        }
    }
}

/// Formats milliseconds as whole seconds with a sign, even below one second: `-0`.
struct Seconds(i64);

impl std::fmt::Display for Seconds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sign = if self.0 < 0 { '-' } else { '+' };
        write!(f, "{sign}{}", self.0.unsigned_abs() / 1000)
    }
}

impl Drop for FakeClock {
    fn drop(&mut self) {
        // Missing files are ignored: a process that exits normally removes them itself.
        let _ = fs::remove_file(&self.file);
        for process in &self.processes {
            for shared in ["faketime_shm_", "sem.faketime_sem_"] {
                let _ = fs::remove_file(Path::new("/dev/shm").join(format!("{shared}{process}")));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skews_are_written_in_the_librarys_syntax() {
        assert_eq!(ClockSkew::Offset(0).text(), "+0.000\n");
        assert_eq!(ClockSkew::Offset(61_250).text(), "+61.250\n");
        assert_eq!(ClockSkew::Offset(-250).text(), "-0.250\n");
        assert_eq!(ClockSkew::Rate(1.5).text(), "+0 x1.500\n");
    }
}
