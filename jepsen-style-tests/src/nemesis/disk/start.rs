//! Starts a process with damaged, stale or missing files, and observes whether it refuses them or serves.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

use super::{NemesisError, failed};
use crate::cluster::{Cluster, ClusterError, Member};
use crate::evidence::quote_log_line;
use crate::nemesis::EXPECTED_PANIC;

/// Timeout for a process to refuse its files, or to serve. Ample for a busy machine, because exceeding it
/// fails the run.
pub(super) const TIMEOUT: Duration = Duration::from_secs(180);
/// Prefix of the log line in which a process states why it exits.
const REASON: &str = "jepsen-style-tests: ";
/// Placeholder for a process that exited without logging a reason.
pub(super) const NO_REASON: &str = "no reason";
/// Part of the message that a process logs when it starts serving.
const SERVING: &str = ": serving ";
/// The log message of a panic in sled. Tables catch such panics and treat the table as damaged.
const PANIC: &str = "panicked at";
const SLED: &str = "/sled-0.34";

/// One start of a process with damaged, stale or missing files.
pub(super) struct Start {
    member: Member,
    log: PathBuf,
    /// The offset in `log` at which this start's output begins.
    from: u64,
}

pub(super) enum StartOutcome {
    /// The process exited.
    Refused {
        /// The reason that it logged; otherwise `NO_REASON` and its exit status.
        why: String,
        /// Whether the process served between this start and its exit.
        after_serving: bool,
    },
    /// The process is serving, and has caught up.
    Served,
    /// The process neither exited nor served before the timeout.
    TimedOut,
}

impl Start {
    /// Starts a stopped process.
    pub(super) fn of(cluster: &mut Cluster, member: Member) -> Result<Self, NemesisError> {
        let log = cluster.log(member);
        let length = std::fs::metadata(&log).map(|metadata| metadata.len());
        let from = length.map_err(failed(log.display()))?;
        cluster.start_process(member)?;
        Ok(Self { member, log, from })
    }

    pub(super) async fn outcome(&self, cluster: &mut Cluster) -> Result<StartOutcome, NemesisError> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // Passes all the remaining time to one call. Each call waits for the followers to reach the
            // leader's current log index, so repeated short calls could all time out while that index
            // advances.
            let left = deadline.saturating_duration_since(Instant::now());
            let healthy = cluster.wait_until_healthy(left).await;
            // Checks for an exit before using `healthy`, because the process may have served and then exited.
            if let Some(status) = cluster.exit_status(self.member)? {
                let output = self.output().map_err(failed(self.log.display()))?;
                let why = output.lines().rev().find_map(|line| line.strip_prefix(REASON));
                return Ok(StartOutcome::Refused {
                    why: why.map_or_else(|| format!("{NO_REASON}, {status}"), str::to_owned),
                    after_serving: output.contains(SERVING),
                });
            }
            match healthy {
                Ok(()) => return Ok(StartOutcome::Served),
                Err(ClusterError::TimedOut { .. }) => return Ok(StartOutcome::TimedOut),
                // An earlier fault may have caused this exit.
                Err(ClusterError::Ended { member, .. }) if cluster.take_excused_exit(member) => {
                    cluster.start_process(member)?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The process's log output since this start.
    pub(super) fn output(&self) -> io::Result<String> {
        let mut file = File::open(&self.log)?;
        file.seek(SeekFrom::Start(self.from))?;
        let mut output = Vec::new();
        file.read_to_end(&mut output)?;
        Ok(String::from_utf8_lossy(&output).into_owned())
    }

    /// The expected panics in sled, in the form that checkers recognise; empty if there were none.
    pub(super) fn expected_panics(&self) -> io::Result<String> {
        Ok(expected_panics(&self.output()?))
    }
}

/// As [`Start::expected_panics`], for any log output.
pub(super) fn expected_panics(output: &str) -> String {
    output
        .lines()
        .filter(|line| line.contains(PANIC) && line.contains(SLED))
        .map(|line| format!("{EXPECTED_PANIC}{}", quote_log_line(line)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_panics_inside_sled_are_expected() {
        let ours = "thread 'main' (7) panicked at participant/src/storage/store.rs:1:2:";
        let sled = "thread 'main' (7) panicked at /cargo/sled-0.34.7/src/pagecache/mod.rs:1:2:";
        let output = format!("recovered\n{ours}\n{sled}\nno\n");
        assert_eq!(expected_panics(&output), format!("; expected panic: {sled}"));
        assert_eq!(expected_panics(ours), "");
    }
}
