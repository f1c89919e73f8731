//! Runs tests, the simulation or real processes against one mutant, and judges whether they killed it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use serde::Serialize;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::Instant;
use unanimo_core::mutants::{CHOICE, Mutant};

use crate::run::{FINAL_CALL_BLOCKED, UNEXPLAINED};
use crate::{full_stack, nemesis, workload};

/// Duration of the faults in one run.
const RUN_SECONDS: u64 = 12;
/// Additional time for a run to start the cluster and finish open transactions. Generous, because with a bug
/// that prevents restarts the run waits for several timeouts.
const RUN_OVERHEAD: Duration = Duration::from_secs(600);
/// Timeout of one program's tests. They usually take a few seconds, except where a planted bug blocks them.
const TEST_TIMEOUT: Duration = Duration::from_secs(240);
/// Timeout for building the tests, which may have to start from nothing.
const BUILD_TIMEOUT: Duration = Duration::from_secs(1800);
/// The packages whose tests find planted bugs. Every call of cargo selects them all, so that their dependencies
/// have the same features each time, and are built once.
pub(super) const PACKAGES: [&str; 5] = [
    "jepsen-style-tests",
    "unanimo-coordinator",
    "unanimo-core",
    "unanimo-journal",
    "unanimo-participant",
];
/// The number of seeds in which the simulation has to find a bug, and the number in its control run.
const SEEDS: u64 = 500;
const CONTROL_SEEDS: u64 = 10;
/// Timeout of these seeds, which take a few minutes.
const SEEDS_TIMEOUT: Duration = Duration::from_secs(1800);

/// The kinds of detectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    /// The tests of the crates.
    Tests,
    /// Seeds of the full-stack simulation.
    Simulation,
    /// Runs of real processes under faults.
    Processes,
}

/// The programs with planted bugs.
pub(super) struct Programs {
    /// This program.
    pub(super) processes: PathBuf,
    pub(super) simulation: PathBuf,
}

/// A way to find a planted bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Detector {
    /// The seeds of the full-stack simulation, from 1 up to the first that fails.
    Seeds,
    /// Runs of real processes, each with a new seed.
    Run {
        workload: &'static str,
        nemesis: &'static str,
    },
    /// The tests of one program whose names contain `filter`.
    Tests {
        package: &'static str,
        /// None for the unit tests of the library.
        program: Option<&'static str>,
        filter: &'static str,
    },
}

#[derive(Clone, Debug)]
pub(super) enum DetectorOutcome {
    /// Found, by the named checkers or tests.
    Caught(String),
    /// Not found.
    Escaped,
    /// Inconclusive.
    Unclear(String),
}

impl Detector {
    pub(super) const fn run(workload: &'static str, nemesis: &'static str) -> Self {
        Self::Run { workload, nemesis }
    }

    pub(super) const fn test(package: &'static str, program: &'static str, filter: &'static str) -> Self {
        Self::Tests {
            package,
            program: Some(program),
            filter,
        }
    }

    pub(super) const fn unit_tests(package: &'static str, filter: &'static str) -> Self {
        Self::Tests {
            package,
            program: None,
            filter,
        }
    }

    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Tests { .. } => Kind::Tests,
            Self::Seeds => Kind::Simulation,
            Self::Run { .. } => Kind::Processes,
        }
    }

    /// The reason why this machine does not support the detector. None if it does.
    pub(super) fn unavailable(&self) -> Option<String> {
        let Self::Run { workload, nemesis } = self else {
            return None;
        };
        if !workload::all().iter().any(|known| known.name() == *workload) {
            return Some(format!("unknown workload {workload}"));
        }
        let faults = nemesis::all();
        nemesis.split(',').find_map(|name| {
            let Some(fault) = faults.iter().find(|fault| fault.name() == name) else {
                return Some(format!("unknown fault {name}"));
            };
            let reason = fault.unavailable()?;
            Some(format!("{name}: {reason}"))
        })
    }

    /// Tries once to find the bug. If `mutant` is `None`, this is a control run, which must find nothing.
    pub(super) async fn attempt(
        &self,
        mutant: Option<Mutant>,
        seed: u64,
        programs: &Programs,
        folder: &Path,
    ) -> std::io::Result<DetectorOutcome> {
        // An earlier campaign may have left its result and its cluster's data here.
        if folder.exists() {
            std::fs::remove_dir_all(folder)?;
        }
        std::fs::create_dir_all(folder)?;
        match self {
            Self::Seeds => search_seeds(mutant, &programs.simulation, folder).await,
            Self::Run { workload, nemesis } => {
                let mut command = Command::new(&programs.processes);
                command.args(["run", "--workload", workload, "--nemesis", nemesis]);
                command.args(["--seconds", &RUN_SECONDS.to_string(), "--seed", &seed.to_string()]);
                command.arg("--folder").arg(folder);
                let within = Duration::from_secs(RUN_SECONDS) + RUN_OVERHEAD;
                let ended = run_command(command, mutant, folder, within).await?;
                let result = std::fs::read(folder.join("result.json"))
                    .ok()
                    .and_then(|text| serde_json::from_slice::<Value>(&text).ok());
                Ok(match (result, ended) {
                    (Some(result), _) => judge(mutant, &result),
                    (None, Some(status)) => {
                        DetectorOutcome::Unclear(format!("{status}: {}", last_line(folder)))
                    }
                    (None, None) => DetectorOutcome::Unclear(format!("run timed out after {within:?}")),
                })
            }
            Self::Tests {
                package,
                program,
                filter,
            } => {
                let built = run_command(cargo_test(*program, &["--no-run"]), None, folder, BUILD_TIMEOUT);
                if !built.await?.is_some_and(|status| status.success()) {
                    return Ok(DetectorOutcome::Unclear(format!(
                        "cannot build the tests of {package}: {}",
                        last_line(folder)
                    )));
                }
                let command = cargo_test(*program, &["--", filter]);
                Ok(match run_command(command, mutant, folder, TEST_TIMEOUT).await? {
                    None => DetectorOutcome::Caught(format!("{self} timed out")),
                    Some(_) => read_tests(&std::fs::read_to_string(folder.join(OUTPUT))?),
                })
            }
        }
    }
}

impl fmt::Display for Detector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Seeds => f.write_str("full-stack simulation"),
            Self::Run { workload, nemesis } => write!(f, "run {workload} with {nemesis}"),
            Self::Tests {
                package,
                program,
                filter,
            } => {
                let program = program.unwrap_or("unit tests");
                write!(f, "{package}, {program}")?;
                match *filter {
                    "" => Ok(()),
                    filter => write!(f, " ({filter})"),
                }
            }
        }
    }
}

/// The output file of a process under test.
const OUTPUT: &str = "output.log";

/// Runs a command with a planted bug. Returns its exit status; None if it had to be killed.
async fn run_command(
    mut command: Command,
    mutant: Option<Mutant>,
    folder: &Path,
    within: Duration,
) -> std::io::Result<Option<ExitStatus>> {
    let output = std::fs::File::create(folder.join(OUTPUT))?;
    command.env_remove(CHOICE);
    if let Some(mutant) = mutant {
        command.env(CHOICE, mutant.name());
    }
    let mut child = command
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    let deadline = Instant::now() + within;
    // Both futures are cancel-safe.
    let interrupted = tokio::select! {
        ended = tokio::time::timeout_at(deadline, child.wait()) => match ended {
            Ok(status) => return status.map(Some),
            Err(_) => false,
        },
        _ = tokio::signal::ctrl_c() => true,
    };
    // SIGTERM lets the child clean up.
    let group = child
        .id()
        .and_then(|id| i32::try_from(id).ok())
        .map(Pid::from_raw);
    if let Some(group) = group {
        kill(group, Signal::SIGTERM)?;
    }
    if tokio::time::timeout(Duration::from_secs(20), child.wait())
        .await
        .is_err()
    {
        child.kill().await?;
    }
    // SIGTERM ends Cargo, but not the test program that it started.
    if let Some(group) = group {
        match killpg(group, Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    match interrupted {
        true => Err(std::io::Error::new(
            std::io::ErrorKind::Interrupted,
            "interrupted by SIGINT",
        )),
        false => Ok(None),
    }
}

/// Runs the tests of one program with cargo, or the unit tests of all [`PACKAGES`].
fn cargo_test(program: Option<&str>, arguments: &[&str]) -> Command {
    let mut command = Command::from(full_stack::cargo());
    command.args(["test", "--locked", "--features", "mutants"]);
    command.args(PACKAGES.map(|package| format!("--package={package}")));
    match program {
        Some(program) => command.args(["--test", program]),
        None => command.arg("--lib"),
    };
    command.args(arguments);
    command
}

/// Runs seeds until one fails. That seed has to pass without the bug, or the fault is another one.
async fn search_seeds(
    mutant: Option<Mutant>,
    program: &Path,
    folder: &Path,
) -> std::io::Result<DetectorOutcome> {
    let run = async |mutant, first: u64, seeds: u64| {
        let mut command = Command::from(full_stack::seeds(program, first, seeds));
        command.arg("--until-violation");
        run_command(command, mutant, folder, SEEDS_TIMEOUT).await?;
        std::io::Result::Ok(read_seeds(&last_line(folder)))
    };
    let seeds = if mutant.is_some() { SEEDS } else { CONTROL_SEEDS };
    let (seed, kind) = match run(mutant, 1, seeds).await? {
        Ok(Some(violation)) => violation,
        Ok(None) => return Ok(DetectorOutcome::Escaped),
        Err(why) => return Ok(DetectorOutcome::Unclear(why)),
    };
    Ok(match mutant.is_none() || run(None, seed, 1).await? == Ok(None) {
        true => DetectorOutcome::Caught(format!("seed {seed}: {kind}")),
        false => DetectorOutcome::Unclear(format!("seed {seed} also fails without the bug")),
    })
}

/// The seed and the kind of the first violation in a report of the simulation.
fn read_seeds(report: &str) -> Result<Option<(u64, String)>, String> {
    let parsed: Value = serde_json::from_str(report).unwrap_or_default();
    let violations = parsed["violations"].as_array();
    let violations =
        violations.ok_or_else(|| format!("the simulation has ended without a report: {report}"))?;
    let found = violations
        .iter()
        .filter_map(|found| Some((found["seed"].as_u64()?, found["kind"].as_str()?)));
    Ok(found
        .min_by_key(|(seed, _)| *seed)
        .map(|(seed, kind)| (seed, kind.to_owned())))
}

/// Evaluates the result of a run.
fn judge(mutant: Option<Mutant>, result: &Value) -> DetectorOutcome {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let missing: Vec<String> = list(&result["faults_missing"]).iter().map(text).collect();
    match result["verdict"].as_str() {
        Some("valid") => DetectorOutcome::Escaped,
        Some("invalid") if let Some(kinds) = conclusive_violations(result) => DetectorOutcome::Caught(kinds),
        // A fault that left no evidence counts as a catch only for M30, the bug that is planted in the fault
        // injection itself.
        _ if mutant == Some(Mutant::M30) && !missing.is_empty() => {
            DetectorOutcome::Caught(format!("faults_missing: {}", missing.join(", ")))
        }
        _ => DetectorOutcome::Unclear(format!(
            "inconclusive: {}",
            serde_json::json!([
                result["problems"],
                missing,
                list(&result["findings"])
                    .iter()
                    .flat_map(|findings| list(&findings["missing"]))
                    .take(3)
                    .collect::<Vec<_>>()
            ])
        )),
    }
}

/// Part of the message about a process that exited (`ClusterError::Ended`).
const ENDED: &str = "exited on its own";

/// Checkers that may report a violation merely because a process is down.
const LIVENESS_CHECKERS: [&str; 3] = ["in-doubt", "availability", "non-triviality"];

/// The violations of an invalid run; None if a problem of the rig may explain them.
///
/// A rig failure may look like a violation. An unexpected exit is a failure of the product, so it does
/// not void the run. But the exit makes other processes wait, so the findings of `LIVENESS_CHECKERS` count
/// only if no fault had affected the exited process.
fn conclusive_violations(result: &Value) -> Option<String> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut problems: Vec<String> = list(&result["problems"]).iter().map(text).collect();
    // A symptom of the planted bug, not a problem of the rig.
    problems.retain(|what| what != FINAL_CALL_BLOCKED);
    if !problems.iter().all(|what| what.contains(ENDED)) {
        return None;
    }
    let unexplained = problems.iter().all(|what| what.contains(UNEXPLAINED));
    let mut kinds = Vec::new();
    for findings in list(&result["findings"]) {
        let checker = text(&findings["checker"]);
        if !unexplained && LIVENESS_CHECKERS.contains(&checker.as_str()) {
            continue;
        }
        for violation in list(&findings["violations"]) {
            let kind = format!("{checker}: {}", text(&violation["kind"]));
            if !kinds.contains(&kind) {
                kinds.push(kind);
            }
        }
    }
    (!kinds.is_empty()).then(|| kinds.join(", "))
}

/// Evaluates the output of `cargo test`.
fn read_tests(output: &str) -> DetectorOutcome {
    let failed = |line: &str| {
        let name = line.strip_prefix("test ")?.strip_suffix(" ... FAILED")?;
        Some(name.to_owned())
    };
    let failed: Vec<String> = output.lines().filter_map(failed).collect();
    match failed.as_slice() {
        [] if output.contains("test result: ok.") => match output.contains(" ... ok") {
            true => DetectorOutcome::Escaped,
            // A filter without a match proves nothing.
            false => DetectorOutcome::Unclear("no test ran".to_owned()),
        },
        [] => DetectorOutcome::Unclear("the test output has no result".to_owned()),
        [one] => DetectorOutcome::Caught(one.clone()),
        [first, second] => DetectorOutcome::Caught(format!("{first}, {second}")),
        [first, second, others @ ..] => {
            DetectorOutcome::Caught(format!("{first}, {second} and {} more", others.len()))
        }
    }
}

fn last_line(folder: &Path) -> String {
    let output = std::fs::read_to_string(folder.join(OUTPUT)).unwrap_or_default();
    output.lines().last().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use unanimo_harness::wait_until;

    use super::*;

    #[test]
    fn only_a_violation_catches_a_bug_and_an_unknown_verdict_does_not() {
        let result = |verdict: &str, kinds: &[&str], missing: &[&str]| {
            let violations: Vec<Value> = kinds.iter().map(|kind| json!({ "kind": kind })).collect();
            json!({
                "verdict": verdict,
                "findings": [{ "checker": "agreement", "violations": violations, "missing": [] }],
                "faults_missing": missing,
                "problems": [],
            })
        };
        let judged = |mutant, result: Value| format!("{:?}", judge(Some(mutant), &result));
        let invalid = result("invalid", &["two_decisions", "two_decisions", "other"], &[]);
        assert_eq!(
            judged(Mutant::M1, invalid),
            "Caught(\"agreement: two_decisions, agreement: other\")"
        );
        let mut with_problems = result("invalid", &["two_decisions"], &[]);
        with_problems["problems"] = json!(["a process did not come up again"]);
        assert!(judged(Mutant::M1, with_problems.clone()).starts_with("Unclear"));
        with_problems["problems"] = json!([format!(
            "at the end: c1 exited on its own: signal: 6, {UNEXPLAINED}"
        )]);
        assert!(judged(Mutant::M1, with_problems.clone()).starts_with("Caught"));
        // A process that does not restart explains delays, but not a second decision.
        with_problems["problems"] = json!(["kill-participant: p3 exited on its own: exit status: 1"]);
        assert!(judged(Mutant::M1, with_problems.clone()).starts_with("Caught"));
        with_problems["findings"][0]["checker"] = json!("in-doubt");
        assert!(judged(Mutant::M1, with_problems).starts_with("Unclear"));
        assert_eq!(judged(Mutant::M1, result("valid", &[], &[])), "Escaped");
        let missing = result("unknown", &[], &["kill-leader"]);
        assert!(judged(Mutant::M1, missing.clone()).starts_with("Unclear"));
        assert_eq!(
            judged(Mutant::M30, missing),
            "Caught(\"faults_missing: kill-leader\")"
        );
    }

    #[test]
    fn a_failed_test_is_named_and_a_failed_build_is_inconclusive() {
        let read = |output: &str| format!("{:?}", read_tests(output));
        let failed = "test a::b ... FAILED\ntest c ... ok\ntest result: FAILED. 1 passed; 1 failed";
        assert_eq!(read(failed), "Caught(\"a::b\")");
        assert_eq!(
            read("test c ... ok\ntest result: ok. 1 passed; 0 failed"),
            "Escaped"
        );
        assert!(read("error: could not compile `x`").starts_with("Unclear"));
        assert!(read("test result: ok. 0 passed; 0 failed").starts_with("Unclear"));
    }

    #[tokio::test]
    async fn a_seed_catches_a_bug_only_if_it_passes_without_it() {
        let folder = tempfile::tempdir().unwrap();
        // Another process writes the script, because a child of this one could inherit the open file, which then
        // cannot be executed.
        let search = async |script: &str| {
            let program = folder.path().join("simulation");
            let written = Command::new("sh")
                .args(["-c", r#"echo "$1" >"$0" && chmod +x "$0""#])
                .arg(&program)
                .arg(format!("#!/bin/sh\n{script}"))
                .status();
            assert!(written.await.unwrap().success());
            format!(
                "{:?}",
                search_seeds(Some(Mutant::F2), &program, folder.path())
                    .await
                    .unwrap()
            )
        };
        let passes = r#"echo '{"violations":[]}'"#;
        let fails = r#"echo '{"violations":[{"seed":4,"kind":"b"},{"seed":3,"kind":"a"}]}'"#;
        let with_the_bug = format!("if [ \"${CHOICE}\" = F2 ]; then {fails}; else {passes}; fi");
        assert_eq!(search(&with_the_bug).await, "Caught(\"seed 3: a\")");
        assert_eq!(search(passes).await, "Escaped");
        assert!(search(fails).await.contains("also fails without the bug"));
        assert!(search("exit 1").await.starts_with("Unclear"));
    }

    #[tokio::test]
    async fn a_timeout_kills_the_process_group() {
        let folder = tempfile::tempdir().unwrap();
        let mut within = Duration::from_secs(1);
        // Retries with a doubled timeout until the shell has printed its child's id, which takes longer on a
        // busy machine.
        let left = loop {
            let mut command = Command::new("sh");
            command.args(["-c", "sleep 600 & echo $!; wait"]);
            let ended = run_command(command, None, folder.path(), within).await.unwrap();
            assert!(ended.is_none());
            match last_line(folder.path()).as_str() {
                "" => within *= 2,
                id => break format!("/proc/{id}/cmdline"),
            }
        };
        // The command line of a process that has ended is empty until its parent reaps it.
        let has_ended = async || !std::fs::read(&left).is_ok_and(|line| !line.is_empty());
        wait_until("the end of the shell's child", has_ended).await;
    }

    #[tokio::test]
    async fn the_result_of_an_earlier_campaign_catches_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let findings = json!({ "checker": "agreement", "violations": [{ "kind": "two_decisions" }] });
        let earlier = json!({ "verdict": "invalid", "findings": [findings] });
        std::fs::write(folder.path().join("result.json"), earlier.to_string()).unwrap();
        let detector = Detector::run("bank", "none");
        let programs = Programs {
            processes: "false".into(),
            simulation: "false".into(),
        };
        let crashed = detector.attempt(Some(Mutant::M1), 1, &programs, folder.path());
        let outcome = crashed.await.unwrap();
        assert!(matches!(outcome, DetectorOutcome::Unclear(_)), "{outcome:?}");
    }
}
