//! Tests of random schedules, of scripts, and of the `unanimo-simulate` command.

#![allow(clippy::unwrap_used)] // A test reports its failure by a panic.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use unanimo_simulation::{replay, simulate};

fn program(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_unanimo-simulate"))
        .args(arguments)
        .output()
        .unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn scripts() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let entries = std::fs::read_dir(folder).unwrap();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

#[test]
fn the_rules_hold_and_transactions_commit_and_abort() {
    let report = simulate(1..61, 2, false, false);
    assert_eq!(report.violations, []);
    let counters = report.counters();
    for counter in [
        "committed",
        "aborted",
        "adopted_by_a_new_leader",
        "tombstone_refused_a_prepare",
        "renewal_overtaken",
        "key_passed",
        "nested_committed",
    ] {
        assert!(counters[counter] > 0, "{counter}: {counters:?}");
    }
    assert!(report.transactions > 60 * 50);
    assert!(report.is_valid());
}

#[test]
fn a_seed_gives_the_same_transcript_in_every_process() {
    let hashes = || stdout(&program(&["--seeds", "100", "--hashes", "--jobs", "1"]));
    let (first, second) = (hashes(), hashes());
    // Skips the last line, which has the wall-clock duration.
    let lines = |text: &str| text.lines().take(100).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(lines(&first), lines(&second));
    let hash = |line: String| line.split_once(' ').unwrap().1.to_owned();
    let distinct: std::collections::BTreeSet<_> = lines(&first).into_iter().map(hash).collect();
    assert_eq!(distinct.len(), 100);
    let one = || program(&["--seed", "7"]);
    let (first, second) = (one(), one());
    assert!(first.status.success());
    assert!(first.stdout.len() > 100_000);
    assert_eq!(first.stdout, second.stdout);
}

#[test]
fn parallelism_does_not_change_results() {
    let report = |jobs| {
        let report = simulate(1..21, jobs, true, false);
        (report.hashes, report.events, report.transactions)
    };
    assert_eq!(report(1), report(3));
}

#[test]
fn a_report_is_one_line_of_json() {
    let output = program(&["--seeds", "3", "--json"]);
    assert!(output.status.success());
    let text = stdout(&output);
    let report: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    for name in [
        "seeds",
        "simulated_seconds",
        "wall_seconds",
        "transactions",
        "faults",
        "counters",
        "missing",
        "violations",
    ] {
        assert!(!report[name].is_null(), "{name}");
    }
    assert_eq!(report["seeds"], 3);
    assert_eq!(report["violations"].as_array().unwrap().len(), 0);
}

#[test]
fn regression_scripts_pass() {
    assert!(scripts().len() >= 3);
    for path in scripts() {
        let text = std::fs::read_to_string(&path).unwrap();
        let (broken, transcript) = replay(&text).unwrap();
        assert_eq!(broken, None, "{}\n{transcript}", path.display());
        assert!(transcript.ends_with("the system is quiescent\n") || transcript.contains("expected"));
    }
}

/// An artificial failure: with a limit of zero transactions awaiting acknowledgements, the cluster never
/// redelivers a lost decision.
#[test]
fn a_failure_is_shrunk_to_a_reproducing_script() {
    let folder = std::env::temp_dir().join(format!("unanimo-shrink-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let (large, small) = (folder.join("large.txt"), folder.join("small.txt"));
    let work = |n: u64| format!("work {} t{n} c1 3000 submit p1=-1 p2=+1\n", 1000 + n * 50);
    let script: String = ["seed 3\nknob completing 0\nknob loss 30\nknob faults_until_ms 6000\n".to_owned()]
        .into_iter()
        .chain((1..=60).map(work))
        .chain(["fault 2000 crash p2 after=0 down=3000 keep=0\nfault 900 elect c2\nfates drawn\n".to_owned()])
        .collect();
    std::fs::write(&large, &script).unwrap();
    let (large, small) = (large.to_str().unwrap(), small.to_str().unwrap());
    let output = program(&["--script", large, "--shrink", "--save", small]);
    assert!(!output.status.success());
    let saved = std::fs::read_to_string(small).unwrap();
    assert_eq!(saved, stdout(&output), "the saved script differs from the output");
    let count = |word: &str| saved.lines().filter(|line| line.starts_with(word)).count();
    assert_eq!(count("work"), 1, "{saved}");
    assert!(count("fault") + count("fate") <= 1, "{saved}");
    let (broken, transcript) = replay(&saved).unwrap();
    assert_eq!(broken.unwrap().invariant, "progress");
    assert!(saved.ends_with(&transcript), "the replayed transcript differs");
    std::fs::remove_dir_all(folder).unwrap();
}

/// No transaction ever starts here, so none is left unfinished. Only the check that new transactions commit
/// detects the failure.
#[test]
fn refusing_all_new_work_violates_progress() {
    for knob in ["in_flight", "branches_in_flight"] {
        let (broken, transcript) = replay(&format!("seed 1\nknob {knob} 0\n")).unwrap();
        let broken = broken.unwrap();
        assert_eq!(broken.invariant, "progress", "{transcript}");
        assert!(broken.what.contains("nothing new commits"), "{}", broken.what);
    }
    let (broken, transcript) = replay("seed 1\n").unwrap();
    assert_eq!(broken, None, "{transcript}");
    assert!(transcript.contains("t1 Commit"), "{transcript}");
}

/// The participant refuses new transactions until an operator corrects its clock.
#[test]
fn a_participant_clock_days_behind_does_not_block_progress() {
    let script = "seed 1\nknob clocks_put_right 0\nfault 2000 jump p2 by=-864000000\n";
    let (broken, transcript) = replay(script).unwrap();
    assert_eq!(broken, None, "{transcript}");
}

/// The first call commits. The second one times out, because the cluster has no leader.
#[test]
fn an_unanswered_retry_has_an_unknown_outcome() {
    let cut = |ends: &str| format!("fault 2500 cut {ends} for=5000\n");
    let cuts = ["c1 c2", "c2 c1", "c1 c3", "c3 c1", "c2 c3", "c3 c2"].map(cut);
    let call = |at_ms: u64| format!("work {at_ms} t1 c1 500 submit p1=-1 p2=+1\n");
    let script = format!("seed 1\n{}{}{}", call(2000), call(4000), cuts.concat());
    let (broken, transcript) = replay(&script).unwrap();
    assert_eq!(broken, None, "{transcript}");
    for concluded in ["i1 t1 concludes: Committed", "i2 t1 concludes: Unknown"] {
        assert!(transcript.contains(concluded), "{concluded}\n{transcript}");
    }
}

#[test]
fn a_retry_after_a_lost_result_gets_the_same_outcome() {
    for (call, concluded) in [
        ("submit", "Committed"),
        ("submit-with-key 1", "Committed"),
        ("submit-with-key 1+", "Committed"),
        ("interactive", "Committed"),
        ("interactive-abort", "Aborted"),
        ("nested", "Committed"),
        ("nested-abort", "Aborted"),
    ] {
        let script = format!("seed 1\nknob lost_results 1000\nwork 2000 t1 c1 3000 {call} p1=-1 p2=+1\n");
        let (broken, transcript) = replay(&script).unwrap();
        assert_eq!(broken, None, "{transcript}");
        for initiator in ["i1", "i2"] {
            let line = format!("{initiator} t1 concludes: {concluded}\n");
            assert!(transcript.contains(&line), "{call}: {line}{transcript}");
        }
    }
}

#[test]
fn a_passing_run_is_saved_as_printed() {
    let path = std::env::temp_dir().join(format!("unanimo-saved-{}.txt", std::process::id()));
    let output = program(&["--seed", "7", "--save", path.to_str().unwrap()]);
    assert!(output.status.success());
    let saved = std::fs::read_to_string(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    assert_eq!(saved, stdout(&output));
    let (broken, transcript) = replay(&saved).unwrap();
    assert_eq!(broken, None);
    assert!(saved.ends_with(&transcript), "the replayed transcript differs");
}

#[test]
fn single_run_options_are_refused_for_many_seeds() {
    for arguments in [["--seeds=2", "--shrink"], ["--seeds=2", "--save=/nowhere"]] {
        let output = program(&arguments);
        assert!(!output.status.success());
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(
            said.contains("--seed <SEED>") && said.contains("--script"),
            "{said}"
        );
    }
    assert!(!program(&["--seed=1", "--script=/nowhere"]).status.success());
}

/// Shrinking produces such scripts when it resets the number of participants.
#[test]
fn interactive_work_with_a_missing_participant_is_skipped() {
    let script = "seed 1\nknob participants 2\nwork 2000 t1 c1 3000 interactive p1=-1 p3=+1\n";
    let (broken, transcript) = replay(script).unwrap();
    assert_eq!(broken, None, "{transcript}");
    assert!(!transcript.contains("i1 t1 concludes"), "{transcript}");
}

#[test]
fn a_script_with_a_single_coordinator_is_refused() {
    let error = replay("seed 1\nknob coordinators 1\n").unwrap_err().to_string();
    assert!(error.contains("2 to 9 coordinators"), "{error}");
}

#[test]
fn a_crash_that_keeps_more_than_was_written_is_refused() {
    let script = "seed 1\nfault 2000 crash p1 after=0 down=500 keep=1001\n";
    let error = replay(script).unwrap_err().to_string();
    assert!(error.contains("keep=1001"), "{error}");
}

#[test]
fn an_invalid_or_missing_script_is_refused() {
    assert!(replay("sing a song").unwrap_err().to_string().contains("sing"));
    let output = program(&["--script", "/nowhere"]);
    assert!(!output.status.success());
}

#[cfg(feature = "mutants")]
#[test]
fn an_unknown_or_omitted_mutant_is_refused() {
    for name in ["M99", "M2"] {
        let output = program(&["mutants", "--seeds", "1", "--only", &format!("M4,{name}")]);
        assert!(!output.status.success());
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains(&format!("no mutant {name};")), "{said}");
    }
}

/// A script named after a mutant (a planted bug) was shrunk from a run with that mutant, and must detect it.
/// The other scripts are regression tests.
#[cfg(feature = "mutants")]
#[test]
fn scripts_find_the_bugs_that_they_are_named_after() {
    let named = |path: &PathBuf| path.file_stem().unwrap().to_str().unwrap().to_uppercase();
    let planted: Vec<_> = scripts()
        .into_iter()
        .filter(|path| unanimo_core::mutants::Mutant::named(&named(path)).is_some())
        .collect();
    assert!(planted.len() >= 5, "{planted:?}");
    for path in planted {
        let name = named(&path);
        let output = program(&["--mutant", &name, "--script", path.to_str().unwrap()]);
        assert!(!output.status.success(), "mutant {name} survived");
        assert!(stdout(&output).contains("is broken"), "mutant {name} survived");
    }
}
