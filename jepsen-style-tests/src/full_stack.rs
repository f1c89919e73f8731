//! The full-stack simulation: the real coordinator and participant on a simulated network and simulated
//! disks.
//!
//! It is a separate program, because it replaces the clocks and the randomness of its process. This module
//! builds it, runs the checkers on the history and evidence of each seed, and merges their findings with the
//! program's. See `testing/full-stack/README.md`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use serde_json::{Value, json};
use thiserror::Error;

use crate::checker::{self, Case, Verdict};
use crate::evidence::Evidence;
use crate::history::{History, HistoryError};

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const PROGRAM: &str = "unanimo-full-stack";

/// Checkers whose evidence each seed provides. All of them apply to every seed, because every seed runs only
/// transfers.
const CHECKERS: [&str; 6] = [
    "agreement",
    "durability",
    "exactly-once",
    "honest-unknowns",
    "conservation",
    "ledger",
];

/// A range of seeds.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Number of seeds.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// The path of an `unanimo-full-stack`. If omitted, it is built with the profile `long`.
    #[arg(long)]
    program: Option<PathBuf>,
    /// Print the result as one line of JSON.
    #[arg(long)]
    pub json: bool,
}

/// The simulation gave no result.
#[derive(Debug, Error)]
pub enum FullStackError {
    /// Cargo or a folder is unavailable.
    #[error("cannot start the simulation or read its files: {0}")]
    Io(#[from] io::Error),
    /// A seed's history is malformed.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// The program's output is malformed.
    #[error("malformed output of the simulation: {0}")]
    Unreadable(#[from] serde_json::Error),
}

/// Builds the program if necessary, runs these seeds, and checks them. Returns the result, and whether it is
/// a pass.
///
/// # Errors
///
/// [`FullStackError`] if there is no result.
pub fn run(options: &Arguments) -> Result<(Value, bool), FullStackError> {
    let folder = tempfile::tempdir()?;
    let program = options.program.clone().map_or_else(|| build(&[]), Ok)?;
    let mut command = seeds(&program, options.first, options.seeds);
    command.arg("--folder").arg(folder.path());
    let output = command.stderr(Stdio::inherit()).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut report: Value = serde_json::from_str(text.lines().last().unwrap_or_default())?;
    let mut passed = output.status.success();
    for seed in options.first..options.first + options.seeds {
        let seed_folder = folder.path().join(seed.to_string());
        passed &= judge(seed, &seed_folder, &mut report)?;
    }
    Ok((report, passed))
}

/// Runs the checkers on one seed and adds their findings. Every checker has to apply and to pass: an unknown
/// verdict is a failure.
fn judge(seed: u64, seed_folder: &Path, report: &mut Value) -> Result<bool, FullStackError> {
    let mut found = Vec::new();
    let mut find = |kind: String, what: &str| found.push(json!({ "seed": seed, "kind": kind, "what": what }));
    match read(seed_folder)? {
        None => find("left_nothing".to_owned(), "the run left no history and evidence"),
        Some((history, evidence)) => {
            let case = Case {
                history: &history,
                evidence: &evidence,
                faults: &[],
            };
            for checker in checker::all() {
                let name = checker.name();
                if !CHECKERS.contains(&name) {
                    continue;
                }
                if !checker.applies(&case) {
                    find(
                        format!("{name}: not_judged"),
                        "the checker does not apply to the run",
                    );
                    continue;
                }
                let findings = checker.check(&case);
                let judged = &mut report["judged"][name];
                *judged = json!(judged.as_u64().unwrap_or_default() + 1);
                for violation in findings.violations {
                    find(format!("{name}: {}", violation.kind), &violation.what);
                }
                if findings.verdict == Verdict::Unknown {
                    find(format!("{name}: unknown"), &findings.missing.join("; "));
                }
            }
        }
    }
    let passed = found.is_empty();
    if let Some(violations) = report["violations"].as_array_mut() {
        violations.extend(found);
    }
    Ok(passed)
}

/// Reads the files of a seed. None if its process crashed.
fn read(seed_folder: &Path) -> Result<Option<(History, Evidence)>, FullStackError> {
    if !seed_folder.join("history.jsonl").exists() {
        return Ok(None);
    }
    let history = History::read(&seed_folder.join("history.jsonl"))?;
    let evidence = serde_json::from_str(&std::fs::read_to_string(seed_folder.join("evidence.json"))?)?;
    Ok(Some((history, evidence)))
}

/// The command that runs these seeds on all processors, and prints its report as the last line.
pub(crate) fn seeds(program: &Path, first: u64, seeds: u64) -> Command {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let mut command = Command::new(program);
    command
        .args(["seeds", "--json"])
        .args(["--first", &first.to_string()])
        .args(["--seeds", &seeds.to_string()])
        .args(["--jobs", &jobs.to_string()]);
    command
}

/// Cargo, in the workspace of this build.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(WORKSPACE);
    command
}

/// Builds the program with these further options of cargo, and returns its path.
pub(crate) fn build(options: &[&str]) -> io::Result<PathBuf> {
    let mut command = cargo();
    command.args(["build", "--locked", "--profile", "long", "--package", PROGRAM]);
    if !command.args(options).status()?.success() {
        return Err(io::Error::other(format!("cargo cannot build {PROGRAM}")));
    }
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    Ok(Path::new(WORKSPACE).join(target).join("long").join(PROGRAM))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files of a seed with one transfer of 5 from p1 to p2, reported as committed.
    fn seed_folder(balances: (i64, i64)) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let tx = "00000000-0001-7000-8000-000000000001";
        let add = |participant: &str, delta: i64| {
            let action = json!({ "add": { "delta": delta, "floor": 0 } });
            json!({ "participant": participant, "cell": "0", "action": action })
        };
        let call = json!({
            "f": "transact", "transaction": tx, "style": "one_shot", "steps": [add("p1", -5), add("p2", 5)]
        });
        let line = |index: u64, kind: &str| json!({ "index": index, "time_ns": index, "process": 0, "type": kind, "call": call });
        let mut report = line(1, "ok");
        report["answer"] = json!("committed");
        let history = format!("{}\n{report}\n", line(0, "invoke"));
        let participant = |delta: i64, balance: i64| {
            let effect = |transaction: &str, delta: i64| json!({ "transaction": transaction, "steps": [add("", delta)], "times": 1 });
            json!({
                "answered": true,
                "cells": { "0": { "number": balance, "list": [] } },
                "effects": [effect("00000000-0000-7000-8000-000000000000", 100), effect(tx, delta)],
                "journal_whole": true, "promised": { tx: 1 }, "terminal": { tx: ["committed"] },
                "refused_messages": 0, "in_doubt": 0, "holding": 0,
            })
        };
        let evidence = json!({
            "layout": { "coordinators": 1, "participants": 2 },
            "opening": [add("p1", 100), add("p2", 100)],
            "participants": { "p1": participant(-5, balances.0), "p2": participant(5, balances.1) },
            "outcomes": { "1": { tx: "committed" } },
            "panics": [], "missing": [],
        });
        std::fs::write(folder.path().join("history.jsonl"), history).unwrap();
        std::fs::write(folder.path().join("evidence.json"), evidence.to_string()).unwrap();
        folder
    }

    fn kinds(report: &Value) -> Vec<&str> {
        let violations = report["violations"].as_array().unwrap();
        violations
            .iter()
            .map(|found| found["kind"].as_str().unwrap())
            .collect()
    }

    #[test]
    fn findings_of_the_checkers_are_added_to_those_of_the_program() {
        let mut report = json!({ "violations": [] });
        assert!(
            judge(7, seed_folder((95, 105)).path(), &mut report).unwrap(),
            "{report}"
        );
        assert_eq!(report["violations"], json!([]));
        for name in CHECKERS {
            assert_eq!(report["judged"][name], 1);
        }
        assert!(!judge(8, seed_folder((95, 106)).path(), &mut report).unwrap());
        assert_eq!(report["violations"][0]["seed"], 8);
    }

    /// The findings after this change of the evidence.
    fn found_with(change: impl Fn(&mut Value)) -> Value {
        let seed_folder = seed_folder((95, 105));
        let file = seed_folder.path().join("evidence.json");
        let mut evidence = serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
        change(&mut evidence);
        std::fs::write(file, evidence.to_string()).unwrap();
        let mut report = json!({ "violations": [] });
        assert!(!judge(7, seed_folder.path(), &mut report).unwrap(), "{report}");
        report
    }

    #[test]
    fn an_unknown_verdict_is_a_failure() {
        let report = found_with(|evidence| evidence["participants"]["p1"]["journal_whole"] = json!(false));
        assert_eq!(kinds(&report), ["agreement: unknown", "durability: unknown"]);
        assert_eq!(report["violations"][0]["what"], "the whole journal of p1");
    }

    #[test]
    fn a_checker_that_does_not_apply_is_a_failure() {
        let report = found_with(|evidence| evidence["opening"] = json!([]));
        assert!(kinds(&report).contains(&"conservation: not_judged"), "{report}");
        let mut report = json!({ "violations": [] });
        let nothing = tempfile::tempdir().unwrap();
        assert!(!judge(7, nothing.path(), &mut report).unwrap());
        assert_eq!(kinds(&report), ["left_nothing"]);
    }

    #[test]
    fn a_duplicate_effect_is_found() {
        let report = found_with(|evidence| evidence["participants"]["p1"]["effects"][1]["times"] = json!(2));
        assert!(
            kinds(&report).contains(&"exactly-once: applied_again"),
            "{report}"
        );
    }
}
