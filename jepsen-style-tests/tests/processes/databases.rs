//! The bank workload with participants on real database servers. Each fault of the servers happens once.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jepsen_style_tests::checker::Verdict;
use jepsen_style_tests::cluster::{Layout, Product};
use jepsen_style_tests::nemesis;
use jepsen_style_tests::random::Seed;
use jepsen_style_tests::report::{RunResult, StoredRun};
use jepsen_style_tests::run::{Plan, run};
use jepsen_style_tests::workload;

use crate::SERIAL;

/// The database faults that only the run without data folders injects. The run with folders injects the
/// others. Split this way, the two runs take only slightly longer than a single run with all faults.
const WITHOUT_FOLDERS: [&str; 3] = ["database-connections", "database-user", "database-disk-full"];
/// The faults that both runs inject, because a shared journal handles them differently.
const IN_BOTH: [&str; 2] = ["database-rollback", "database-kill"];
/// Faults of one of the two processes that share a journal.
const OF_ONE_PROCESS: [&str; 3] = ["pause-participant", "rolling-restart", "replay-messages"];

/// Violations of time limits. CPU starvation may cause them.
const TIMING_VIOLATIONS: [&str; 4] = [
    "slow_recovery",
    "unavailable",
    "in_doubt_too_long",
    "failed_for_nothing",
];
/// Maximum attempts of a run. At least one attempt has to meet all time limits, with complete evidence.
const ATTEMPTS: u32 = 3;

/// Runs the bank workload until each of these faults has happened once. Returns the result with its folder.
async fn run_bank(
    parent: &Path,
    is_selected: fn(&str) -> bool,
    without_folders: bool,
) -> (RunResult, PathBuf) {
    for attempt in 1.. {
        let folder = parent.join(format!("attempt-{attempt}"));
        let result = run_once(&folder, is_selected, without_folders).await;
        if result.verdict == Verdict::Valid {
            return (result, folder);
        }
        let mut violations = result.findings.iter().flat_map(|findings| &findings.violations);
        let is_timing_only = violations.all(|violation| TIMING_VIOLATIONS.contains(&violation.kind.as_str()));
        // On a saturated machine a fault may miss its target, or a checker may lack the commits that it
        // needs.
        let lacks_evidence = result.verdict == Verdict::Unknown && result.problems.is_empty();
        assert!(
            (result.verdict == Verdict::Invalid || lacks_evidence) && is_timing_only && attempt < ATTEMPTS,
            "{:#?}\n{:#?}\nmissing faults: {:?}\nproblems: {:#?}",
            result.findings,
            result.faults,
            result.faults_missing,
            result.problems
        );
    }
    unreachable!("the last attempt returns or panics")
}

async fn run_once(folder: &Path, is_selected: fn(&str) -> bool, without_folders: bool) -> RunResult {
    let mut faults = match without_folders {
        true => nemesis::without_folders(),
        false => nemesis::of_databases(),
    };
    faults.retain(|fault| is_selected(fault.name()));
    for fault in &faults {
        assert_eq!(
            fault.unavailable(),
            None,
            "this machine cannot inject {}",
            fault.name()
        );
    }
    let mut workloads = workload::all().into_iter();
    let plan = Plan {
        // A seed with short pauses.
        seed: Seed(9),
        duration: Duration::from_secs(1),
        clients: 2,
        layout: Layout {
            coordinators: 1,
            participants: 2,
            replaced: 0,
        },
        databases: vec![Product::Postgres, Product::Mariadb],
        without_folders,
        sdk: false,
        plain_text: false,
        segment_mib: None,
        workload: workloads.find(|workload| workload.name() == "bank").unwrap(),
        faults,
        executable: Path::new(env!("CARGO_BIN_EXE_jepsen-style-tests")).to_owned(),
        folder: folder.to_owned(),
        command: String::new(),
    };
    let result = run(plan).await.unwrap();
    let summary = StoredRun::new(folder, result.clone()).unwrap().write().unwrap();
    println!("{summary}");
    result
}

#[tokio::test(flavor = "multi_thread")]
async fn two_processes_without_folders_survive_their_own_faults_and_those_of_their_databases() {
    let _serial = SERIAL.lock().await;
    let folder = tempfile::tempdir().unwrap();
    let is_selected = |name: &str| {
        WITHOUT_FOLDERS.contains(&name) || IN_BOTH.contains(&name) || OF_ONE_PROCESS.contains(&name)
    };
    run_bank(folder.path(), is_selected, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bank_survives_faults_of_its_databases_and_an_unexplained_loss_is_found() {
    let _serial = SERIAL.lock().await;
    let folder = tempfile::tempdir().unwrap();
    let is_selected = |name: &str| !WITHOUT_FOLDERS.contains(&name);
    let (mut result, folder) = run_bank(folder.path(), is_selected, false).await;

    // Once the rollback is removed from the recorded faults, the checker has to report the lost promise as a
    // violation.
    result.faults.retain(|fault| fault.fault != "database-rollback");
    let mut unexplained = StoredRun::new(&folder, result).unwrap();
    unexplained.judge();
    let summary = unexplained.write().unwrap();
    assert_eq!(summary.verdict, Verdict::Invalid);
    let mut kinds: Vec<&str> = summary
        .violations
        .iter()
        .map(|violation| violation.kind.as_str())
        .collect();
    assert!(kinds.contains(&"promise_lost"), "{kinds:?}");
    // With the fault removed from the result, the delays that it caused count as violations, too.
    kinds.retain(|kind| !TIMING_VIOLATIONS.contains(kind));
    assert!(kinds.iter().all(|kind| *kind == "promise_lost"), "{kinds:?}");
}
