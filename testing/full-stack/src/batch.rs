//! Runs many seeds, each in its own process: tokio numbers tasks per process, and the order in which a crash
//! closes connections depends on these numbers, so a shared process would not be deterministic.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use crate::plan::Fault;
use crate::run::RunResult;

/// Coverage counters. A counter that is still zero after many seeds shows that the runs never exercise its
/// event.
const COUNTERS: &[&str] = &[
    "abort_forgotten",
    "another_request_refused",
    "branch_aborted",
    "branch_committed",
    "clock_drifted",
    "commit_forgotten",
    "commit_repeated_after_a_crash",
    "commits_synced",
    "database_restarted",
    "decision_kept_for_a_member",
    "duplicate_message",
    "failed_sync_of_a_folder",
    "failed_sync_of_a_journal",
    "failed_sync_of_a_snapshot",
    "failed_write_of_a_table",
    "http_interactive_answered",
    "http_interactive_committed",
    "http_key_answered",
    "http_look_up_answered",
    "http_request_repeated",
    "http_submit_answered",
    "in_doubt_after_a_restart",
    "inquiry",
    "interactive_committed",
    "interactive_key_answered",
    "key_answer_repeated",
    "key_looked_up",
    "key_of_another_request_refused",
    "key_passed_to_another_attempt",
    "key_retried",
    "key_reused_after_the_window",
    "key_used_concurrently",
    "leader_changed",
    "leadership_transferred",
    "nested_call_joined",
    "operation_repeated_at_a_peer",
    "outcome_queried",
    "power_loss_at_end",
    "power_lost_in_the_middle_of_work",
    "promise_ended_by_a_peer",
    "promise_restored",
    "receipt_refused",
    "refused_by_a_service",
    "repeated_call_refused",
    "result_received",
    "snapshot_taken",
    "stopped_after_a_failed_sync",
    "submitted_again",
    "submitted_concurrently",
    "told_aborted",
    "told_committed",
    "told_disk_low",
    "told_expired",
    "told_overloaded",
    "told_unknown",
    "transactions",
    "unknown_outcome_retried",
    "unsynced_commit_lost",
    "voted_no",
    "voted_read_only",
];
/// Minimum number of seeds for which a counter at zero is an error.
const MIN_SEEDS_FOR_COVERAGE: u64 = 200;
/// Real-time limit of one seed, many times the duration of a seed on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum length of the reported error output of a process.
const MAX_ERROR_OUTPUT: usize = 1000;

#[derive(Debug, Args)]
pub(crate) struct Seeds {
    /// Number of seeds.
    #[arg(long, default_value_t = 50)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Number of parallel seeds.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Run each seed twice, and compare the traces.
    #[arg(long)]
    twice: bool,
    /// Stop at the first seed with a violation.
    #[arg(long)]
    until_violation: bool,
    /// Write the history and the evidence of each seed into a subfolder of this folder.
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Default, Serialize)]
struct Summary {
    seeds: u64,
    simulated_seconds: f64,
    wall_seconds: f64,
    transactions: u64,
    faults: BTreeMap<String, u64>,
    counters: BTreeMap<String, u64>,
    /// Counters and fault kinds that are zero after at least `MIN_SEEDS_FOR_COVERAGE` seeds.
    never_seen: Vec<String>,
    violations: Vec<FoundViolation>,
}

/// A violation, and the seed that reproduces it.
#[derive(Debug, Serialize)]
struct FoundViolation {
    seed: u64,
    kind: String,
    what: String,
}

/// Runs the seeds and prints the summary.
pub(crate) fn run(arguments: &Seeds) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let started = Instant::now();
    let mut summary = Summary::default();
    for name in COUNTERS {
        summary.counters.insert((*name).to_owned(), 0);
    }
    for kind in Fault::KINDS {
        summary.faults.insert(kind.to_owned(), 0);
    }
    let mut left: VecDeque<u64> = (arguments.first..arguments.first + arguments.seeds).collect();
    let mut running: Vec<RunningSeed> = Vec::new();
    loop {
        let stopping = arguments.until_violation && !summary.violations.is_empty();
        while !stopping && running.len() < arguments.jobs.max(1) {
            let Some(seed) = left.pop_front() else { break };
            running.push(RunningSeed::start(seed, arguments)?);
        }
        if running.is_empty() {
            break;
        }
        let (ended, unfinished): (Vec<_>, Vec<_>) = running
            .into_iter()
            .map(RunningSeed::poll)
            .collect::<io::Result<Vec<_>>>()?
            .into_iter()
            .partition(RunningSeed::has_ended);
        running = unfinished;
        if ended.is_empty() {
            std::thread::sleep(Duration::from_millis(2));
        }
        for one in ended {
            summary.add_seed(one);
        }
    }
    summary.wall_seconds = started.elapsed().as_secs_f64();
    summary.find_never_seen();
    if arguments.json {
        println!("{}", serde_json::to_string(&summary)?);
    } else {
        println!("{summary}");
    }
    let passed = summary.violations.is_empty() && summary.never_seen.is_empty();
    Ok(if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// A running seed: one process, or two whose traces have to match.
struct RunningSeed {
    seed: u64,
    since: Instant,
    processes: Vec<Process>,
}

struct Process {
    child: Child,
    /// Its standard output, read by a thread so that a full pipe does not block the process.
    output: Option<std::thread::JoinHandle<io::Result<String>>>,
    errors: Option<std::thread::JoinHandle<io::Result<String>>>,
    result: Option<SeedResult>,
}

#[derive(Debug)]
enum SeedResult {
    /// The run completed.
    Ended(Box<RunResult>),
    /// The process ended without a result, or timed out.
    Crashed(String),
}

impl RunningSeed {
    fn start(seed: u64, arguments: &Seeds) -> io::Result<Self> {
        let count = if arguments.twice { 2 } else { 1 };
        let mut folder = arguments
            .folder
            .as_ref()
            .map(|folder| folder.join(seed.to_string()));
        // Only the first process gets the folder: two would race to rename the same temporary file.
        let processes = (0..count).map(|_| Process::start(seed, folder.take().as_deref()));
        Ok(Self {
            seed,
            since: Instant::now(),
            processes: processes.collect::<io::Result<_>>()?,
        })
    }

    fn poll(mut self) -> io::Result<Self> {
        for process in &mut self.processes {
            process.poll(self.since)?;
        }
        Ok(self)
    }

    fn has_ended(&self) -> bool {
        self.processes.iter().all(|process| process.result.is_some())
    }
}

impl Process {
    fn start(seed: u64, folder: Option<&Path>) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["seed", &seed.to_string()]);
        if let Some(folder) = folder {
            command.arg("--folder").arg(folder);
        }
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let output = child.stdout.take().map(read_all);
        let errors = child.stderr.take().map(read_all);
        Ok(Self {
            child,
            output,
            errors,
            result: None,
        })
    }

    fn poll(&mut self, since: Instant) -> io::Result<()> {
        if self.result.is_some() {
            return Ok(());
        }
        let timed_out = since.elapsed() > TIMEOUT;
        if timed_out {
            self.child.kill()?;
        } else if self.child.try_wait()?.is_none() {
            return Ok(());
        }
        let status = self.child.wait()?;
        let text = |thread: Option<std::thread::JoinHandle<io::Result<String>>>| {
            let joined = thread.and_then(|thread| thread.join().ok());
            joined.and_then(Result::ok).unwrap_or_default()
        };
        let (output, errors) = (text(self.output.take()), text(self.errors.take()));
        let result = output.lines().last().map(serde_json::from_str::<RunResult>);
        self.result = Some(match result {
            Some(Ok(result)) => SeedResult::Ended(Box::new(result)),
            Some(Err(_)) | None if timed_out => SeedResult::Crashed(format!("timed out after {TIMEOUT:?}")),
            Some(Err(_)) | None => {
                let first: String = errors.chars().take(MAX_ERROR_OUTPUT).collect();
                SeedResult::Crashed(format!("the process ended with {status}: {first}"))
            }
        });
        Ok(())
    }
}

fn read_all(mut from: impl io::Read + Send + 'static) -> std::thread::JoinHandle<io::Result<String>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    })
}

impl Summary {
    fn add_seed(&mut self, ended: RunningSeed) {
        self.seeds += 1;
        let seed = ended.seed;
        let mut hashes = Vec::new();
        for (index, process) in ended.processes.into_iter().enumerate() {
            match process.result {
                Some(SeedResult::Ended(result)) => {
                    hashes.push(result.trace_hash.clone());
                    if index == 0 {
                        self.add_result(*result);
                    }
                }
                Some(SeedResult::Crashed(what)) => self.add_violation(seed, "crashed", what),
                None => {}
            }
        }
        if hashes.windows(2).any(|pair| pair[0] != pair[1]) {
            let what = format!("the traces of two processes differ: {}", hashes.join(" and "));
            self.add_violation(seed, "not_repeatable", what);
        }
    }

    fn add_result(&mut self, result: RunResult) {
        self.simulated_seconds += result.simulated_ms as f64 / 1000.0;
        self.transactions += result.transactions;
        *self.counters.entry("transactions".to_owned()).or_default() += result.transactions;
        for (kind, count) in result.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        for (name, count) in result.counters {
            *self.counters.entry(name).or_default() += count;
        }
        for violation in result.violations {
            self.add_violation(result.seed, &violation.kind, violation.what);
        }
    }

    fn add_violation(&mut self, seed: u64, kind: &str, what: String) {
        let _ = writeln!(io::stderr(), "seed {seed}: {kind}: {what}");
        self.violations.push(FoundViolation {
            seed,
            kind: kind.to_owned(),
            what,
        });
    }

    fn find_never_seen(&mut self) {
        if self.seeds < MIN_SEEDS_FOR_COVERAGE {
            return;
        }
        let zero = |counts: &BTreeMap<String, u64>| {
            let zero = counts.iter().filter(|(_, count)| **count == 0);
            zero.map(|(name, _)| name.clone()).collect::<Vec<_>>()
        };
        self.never_seen = zero(&self.counters);
        self.never_seen.extend(zero(&self.faults));
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} seeds, {:.0} simulated seconds in {:.0} s, {} transactions",
            self.seeds, self.simulated_seconds, self.wall_seconds, self.transactions
        )?;
        for (name, count) in self.faults.iter().chain(&self.counters) {
            writeln!(f, "{count:>9} {name}")?;
        }
        for name in &self.never_seen {
            writeln!(f, "never covered: {name}")?;
        }
        for found in &self.violations {
            writeln!(f, "seed {}: {}: {}", found.seed, found.kind, found.what)?;
        }
        write!(f, "{} violations", self.violations.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(seeds: u64) -> Summary {
        let mut summary = Summary {
            seeds,
            ..Summary::default()
        };
        summary.counters.insert("told_committed".to_owned(), 1);
        summary.faults.insert("cut".to_owned(), 0);
        summary.find_never_seen();
        summary
    }

    #[test]
    fn counters_at_zero_are_reported_only_for_many_seeds() {
        assert_eq!(summary(MIN_SEEDS_FOR_COVERAGE).never_seen, ["cut"]);
        assert_eq!(
            summary(MIN_SEEDS_FOR_COVERAGE - 1).never_seen,
            Vec::<String>::new()
        );
    }
}
