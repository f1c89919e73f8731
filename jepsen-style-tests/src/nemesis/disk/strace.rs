//! Injects errors and delays into the system calls of a running process.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::OnceLock;
use std::{fs, io};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use super::is_installed;

/// Tampers with system calls of one process through `strace`. Dropping it detaches.
pub(super) struct Injection {
    strace: Child,
    log: PathBuf,
}

/// The reason why strace cannot be used on this machine, found by attaching it once. None if it works.
pub(super) fn unavailable() -> Option<String> {
    static TRIED: OnceLock<Option<String>> = OnceLock::new();
    let tried = TRIED.get_or_init(|| {
        if !is_installed("strace") {
            return Some("strace is not installed".to_owned());
        }
        let output = attach_to_a_process().unwrap_or_else(|error| error.to_string());
        (!output.contains("attached"))
            .then(|| format!("cannot attach strace, which needs root: {}", output.trim()))
    });
    tried.clone()
}

/// The output of strace when it attaches to a process.
fn attach_to_a_process() -> io::Result<String> {
    use std::io::BufRead as _;
    let mut traced = std::process::Command::new("sleep").arg("60").spawn()?;
    let strace = std::process::Command::new("strace")
        .args(["-o", "/dev/null", "-p", &traced.id().to_string()])
        .stderr(Stdio::piped())
        .spawn();
    let output = strace.and_then(|mut strace| {
        let mut output = String::new();
        if let Some(stderr) = strace.stderr.take() {
            io::BufReader::new(stderr).read_line(&mut output)?;
        }
        strace.kill()?;
        strace.wait()?;
        Ok(output)
    });
    traced.kill()?;
    traced.wait()?;
    output
}

impl Injection {
    /// Injects an error or delay (`error=EIO:when=3`, `delay_enter=300000`) into these calls of a process.
    /// The injection is active when this function returns.
    pub(super) async fn attach(process: u32, calls: &str, what: &str, log: PathBuf) -> io::Result<Self> {
        let mut strace = Command::new("strace")
            .args(["-f", "-y", "-e", &format!("trace={calls}")])
            .args(["-e", &format!("inject={calls}:{what}")])
            .args(["-p", &process.to_string(), "-o"])
            .arg(&log)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            // A process group of its own, so that Ctrl-C in a terminal does not reach strace.
            .process_group(0)
            .spawn()?;
        let Some(stderr) = strace.stderr.take() else {
            return Err(io::Error::other("strace has no standard error"));
        };
        let mut stderr = BufReader::new(stderr);
        let mut output = String::new();
        // strace reports when it has attached to all threads.
        stderr.read_line(&mut output).await?;
        if !output.contains("attached") {
            strace.kill().await?;
            return Err(io::Error::other(format!(
                "cannot attach strace: {}",
                output.trim()
            )));
        }
        // Discards strace's messages about new threads, so that strace never blocks on a full pipe.
        tokio::spawn(async move { tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await });
        Ok(Self { strace, log })
    }

    /// Detaches, and returns all traced calls.
    pub(super) async fn detach(mut self) -> io::Result<Trace> {
        self.terminate();
        self.strace.wait().await?;
        let log = fs::read_to_string(&self.log)?;
        fs::remove_file(&self.log)?;
        Ok(Trace::parse(&log))
    }

    /// Sends SIGTERM: strace detaches and exits.
    fn terminate(&self) {
        // The id may be absent, because strace exits when the traced process does.
        if let Some(id) = self.strace.id().and_then(|id| i32::try_from(id).ok())
            && let Err(error) = kill(Pid::from_raw(id), Signal::SIGTERM)
        {
            tracing::warn!(%error, "cannot terminate strace");
        }
    }
}

impl Drop for Injection {
    fn drop(&mut self) {
        self.terminate();
    }
}

/// The traced calls in strace's format, each beginning with its thread.
pub(super) struct Trace(Vec<String>);

impl Trace {
    /// Rejoins each call that strace has split into two lines because another thread made a call meanwhile.
    fn parse(log: &str) -> Self {
        let mut unfinished: BTreeMap<&str, &str> = BTreeMap::new();
        let mut calls = Vec::new();
        for line in log.lines() {
            let Some((thread, call)) = line.split_once(' ') else {
                continue;
            };
            if let Some((begun, _)) = call.split_once(" <unfinished ...>") {
                unfinished.insert(thread, begun);
            } else if let Some((_, end)) = call.split_once(" resumed>")
                && let Some(begun) = unfinished.remove(thread)
            {
                calls.push(format!("{thread} {begun}{end}"));
            } else {
                calls.push(line.to_owned());
            }
        }
        Self(calls)
    }

    /// The failed or delayed calls.
    pub(super) fn injected(&self) -> Vec<&str> {
        let is_injected = |call: &&str| call.contains("(INJECTED)") || call.contains("(DELAYED)");
        self.0.iter().map(String::as_str).filter(is_injected).collect()
    }

    /// A segment of a journal that a thread used again after its call on that segment had failed.
    pub(super) fn segment_used_after_error(&self) -> Option<&str> {
        let mut failed = BTreeSet::new();
        self.0.iter().find_map(|call| {
            let segment = file_of(call).filter(|file| file.ends_with(".segment"))?;
            let user = (call.split_once(' ')?.0, segment);
            let has_failed = failed.contains(&user);
            if call.contains("(INJECTED)") {
                failed.insert(user);
            }
            has_failed.then_some(segment)
        })
    }
}

/// The file in strace's description of a call: `fdatasync(9</data/journal>) = …`.
pub(super) fn file_of(call: &str) -> Option<&str> {
    let (_, rest) = call.split_once('<')?;
    Some(rest.split_once('>')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_and_resumed_calls_are_joined() {
        let log = "17 fdatasync(9</data/a> <unfinished ...>\n\
                   18 fdatasync(7</data/b>) = 0\n\
                   17 <... fdatasync resumed>) = 0 (DELAYED)\n\
                   18 fdatasync(7</data/b>) = -1 EIO (Input/output error) (INJECTED)\n";
        let trace = Trace::parse(log);
        let both = trace.injected();
        assert_eq!(both.len(), 2);
        assert_eq!(file_of(both[0]), Some("/data/a"));
        assert_eq!(file_of(both[1]), Some("/data/b"));
    }

    #[test]
    fn only_the_thread_whose_call_failed_must_leave_its_segment_alone() {
        let failures = "17 fdatasync(9</j/1.segment>) = -1 EIO (Input/output error) (INJECTED)\n\
                        18 fdatasync(7</t/db>) = -1 EIO (Input/output error) (INJECTED)\n";
        for (later, expected) in [
            ("17 fdatasync(9</j/1.segment>) = 0", Some("/j/1.segment")),
            ("18 fdatasync(9</j/1.segment>) = 0", None),
            ("18 fdatasync(7</t/db>) = 0", None),
        ] {
            let trace = Trace::parse(&format!("{failures}{later}"));
            assert_eq!(trace.segment_used_after_error(), expected, "{later}");
        }
    }

    #[test]
    fn the_file_of_a_call_is_found() {
        let call = "17 fdatasync(9</data/p1/journal/x.segment>) = -1 EIO (Input/output error) (INJECTED)";
        assert_eq!(file_of(call), Some("/data/p1/journal/x.segment"));
        assert_eq!(file_of("17 sync() = 0"), None);
    }
}
