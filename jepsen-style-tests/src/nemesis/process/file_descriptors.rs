//! Lowers a process's open-file limit below its current usage. The process may continue or exit; the fault
//! restarts it after an exit.

use std::process::{Command, ExitStatus};
use std::time::Duration;
use std::{fs, io};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::timeout;

use crate::cluster::{Cluster, Member};
use crate::nemesis::target::{Target, process_of};
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};

/// The message of EMFILE.
const REASON: &str = "Too many open files";
/// Maximum length of the quoted reason.
const WIDTH: usize = 300;
/// Timeout of a new connection. Short, because the process accepts the connection as soon as it has closed
/// another file, which would hide the limit's effect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct FileDescriptors {
    limited: Option<LimitedProcess>,
}

struct LimitedProcess {
    member: Member,
    process: u32,
    /// Its limit on open files before the fault.
    original_limit: String,
    limit: u64,
    /// The offset in its log at the start of the fault.
    log_from: usize,
}

impl FileDescriptors {
    pub(super) fn new() -> Self {
        Self { limited: None }
    }
}

impl Fault for FileDescriptors {
    fn name(&self) -> &'static str {
        "file-descriptors"
    }

    fn unavailable(&self) -> Option<String> {
        unavailable()
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(1500..6000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let target = Target::any_one(cluster.layout(), random);
            let member = target.member(cluster, random).await?;
            let missing = || NemesisError::Other(format!("{member} is not running"));
            let process = process_of(cluster, member)?;
            let original_limit = file_limit(process).ok_or_else(missing)?;
            let open = open_files(process).map_err(|_| missing())?;
            // A new file gets the lowest free descriptor number. The limit is half that number, so it also
            // excludes some descriptors in use, and closing files does not help for long.
            let free = (0..).find(|number| !open.contains(number)).unwrap_or_default();
            let limit = free / 2;
            let log = cluster.log(member);
            let unreadable = |error| NemesisError::Other(format!("{}: {error}", log.display()));
            let log_from =
                usize::try_from(fs::metadata(&log).map_err(unreadable)?.len()).unwrap_or(usize::MAX);
            limit_files(process, &limit.to_string())?;
            let what = format!(
                "{member} (process {process}) is limited to {limit} file descriptors, and has {} open",
                open.len()
            );
            self.limited = Some(LimitedProcess {
                member,
                process,
                original_limit,
                limit,
                log_from,
            });
            Ok(what)
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some(limited) = self.limited.take() else {
                return Ok(None);
            };
            let lifted = limited.lift(cluster).await;
            cluster.note_healed();
            let evidence = lifted?;
            if let Some(ended) = cluster
                .wait_until_healthy_except(limited.member, HEALTHY_TIMEOUT)
                .await?
            {
                return Ok(Some(limited.explain_exit(cluster, ended)?.into()));
            }
            Ok(evidence.map(FaultEffect::from))
        }
        .boxed()
    }
}

impl LimitedProcess {
    /// Restores the original limit. Returns the evidence if the process is still running.
    async fn lift(&self, cluster: &mut Cluster) -> Result<Option<String>, NemesisError> {
        let Self { member, limit, .. } = *self;
        let current_limit = file_limit(self.process);
        // Probes the limit with a new connection, for which the process needs a new file descriptor.
        let answers = timeout(CONNECT_TIMEOUT, cluster.answers(member))
            .await
            .unwrap_or(false);
        if cluster.exit_status(member)?.is_some() {
            return Ok(None);
        }
        limit_files(self.process, &self.original_limit)?;
        let limited = current_limit.is_some_and(|now| now == limit.to_string());
        Ok((limited && !answers).then(|| {
            format!("{member} was limited to {limit} file descriptors and did not answer a new connection")
        }))
    }

    /// Checks that the process exited because of the limit.
    fn explain_exit(&self, cluster: &Cluster, ended: ExitStatus) -> Result<String, NemesisError> {
        let member = self.member;
        let text = read_log_from(cluster, member, self.log_from)?;
        let Some(reason) = text.lines().rev().find(|line| line.contains(REASON)) else {
            let what = format!("{member} exited on its own ({ended}), but its log does not report EMFILE");
            return Err(NemesisError::Other(what));
        };
        let reason: String = reason.trim().chars().take(WIDTH).collect();
        Ok(format!(
            "{member} was expected to fail and exited on its own: {ended}: {reason}"
        ))
    }
}

/// The process's log output from this offset on.
fn read_log_from(cluster: &Cluster, member: Member, from: usize) -> Result<String, NemesisError> {
    let log = cluster.log(member);
    let text = fs::read(&log).map_err(|error| NemesisError::Other(format!("{}: {error}", log.display())))?;
    Ok(String::from_utf8_lossy(text.get(from..).unwrap_or_default()).into_owned())
}

/// The reason why this machine does not support the fault. None if it does.
fn unavailable() -> Option<String> {
    let tried = Command::new("prlimit").arg("--version").output();
    tried
        .err()
        .map(|error| format!("cannot run prlimit (util-linux): {error}"))
}

/// Sets the soft limit only.
fn limit_files(process: u32, limit: &str) -> Result<(), NemesisError> {
    let output = Command::new("prlimit")
        .args(["--pid", &process.to_string(), &format!("--nofile={limit}:")])
        .output();
    match output {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Err(NemesisError::Other(format!("prlimit failed: {text}")))
        }
        Err(error) => Err(NemesisError::Other(format!("cannot run prlimit: {error}"))),
    }
}

/// The open file descriptors of a process.
fn open_files(process: u32) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(format!("/proc/{process}/fd"))? {
        numbers.extend(
            entry?
                .file_name()
                .to_str()
                .and_then(|name| name.parse::<u64>().ok()),
        );
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// The soft limit on open files of a process.
fn file_limit(process: u32) -> Option<String> {
    let limits = fs::read_to_string(format!("/proc/{process}/limits")).ok()?;
    let line = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().next().map(str::to_owned)
}
