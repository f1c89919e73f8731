//! Injects errors and delays into the system calls of a running process.

use std::collections::BTreeMap;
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

    /// Detaches, and returns the affected calls in strace's format.
    pub(super) async fn detach(mut self) -> io::Result<Vec<String>> {
        self.terminate();
        self.strace.wait().await?;
        let log = fs::read_to_string(&self.log)?;
        fs::remove_file(&self.log)?;
        Ok(parse_injected_calls(&log))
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

/// Extracts the failed or delayed calls from strace's log. Rejoins each call that strace has split into two
/// lines because another thread made a call meanwhile.
fn parse_injected_calls(log: &str) -> Vec<String> {
    let mut unfinished: BTreeMap<&str, &str> = BTreeMap::new();
    let mut happened = Vec::new();
    for line in log.lines() {
        let Some((thread, call)) = line.split_once(' ') else {
            continue;
        };
        if let Some((begun, _)) = call.split_once(" <unfinished ...>") {
            unfinished.insert(thread, begun);
        }
        let begun = match call.split_once(" resumed>") {
            Some((_, end)) => unfinished
                .remove(thread)
                .map(|begun| format!("{thread} {begun}{end}")),
            None => Some(line.to_owned()),
        };
        if line.contains("(INJECTED)") || line.contains("(DELAYED)") {
            happened.push(begun.unwrap_or_else(|| line.to_owned()));
        }
    }
    happened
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
        let both = parse_injected_calls(log);
        assert_eq!(both.len(), 2);
        assert_eq!(file_of(&both[0]), Some("/data/a"));
        assert_eq!(file_of(&both[1]), Some("/data/b"));
    }

    #[test]
    fn the_file_of_a_call_is_found() {
        let call = "17 fdatasync(9</data/p1/journal/x.segment>) = -1 EIO (Input/output error) (INJECTED)";
        assert_eq!(file_of(call), Some("/data/p1/journal/x.segment"));
        assert_eq!(file_of("17 sync() = 0"), None);
    }
}
