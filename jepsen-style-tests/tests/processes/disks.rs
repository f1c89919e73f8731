//! Disk faults, with separate disks and networks where the machine supports them. The checkers must accept
//! each fault's evidence.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use jepsen_style_tests::checker::{self, Case, Verdict};
use jepsen_style_tests::cluster::{Cluster, ClusterError, Topology};
use jepsen_style_tests::evidence::Evidence;
use jepsen_style_tests::history::{Action, Call, History, Recorder, Step, Style};
use jepsen_style_tests::nemesis::{self, Fault, InjectedFault};
use jepsen_style_tests::random::Seed;
use jepsen_style_tests::workload::Executor;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use unanimo_harness::PATIENCE;

use crate::LAYOUT;

/// Serialises these tests. A test of another module may run at the same time, because both mostly wait.
static SERIAL: Mutex<()> = Mutex::const_new(());

/// How long a fault without an effect is retried. One attempt with a failed sync may take three minutes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);

/// Injects these faults under load, and returns their evidence. Runs in the clients' network namespace.
async fn inject(mut cluster: Cluster, folder: &Path, names: &[&str], seed: u64) -> Vec<InjectedFault> {
    cluster.wait_until_healthy(PATIENCE).await.unwrap();
    let writing = write(&cluster, folder);
    let mut random = Seed(seed).stream("faults");
    let mut injected = Vec::new();
    for name in names {
        let fault = nemesis::all().into_iter().find(|fault| fault.name() == *name);
        let mut fault: Box<dyn Fault> = fault.unwrap();
        assert_eq!(fault.unavailable(), None, "this machine cannot inject {name}");
        let may_pass_unnoticed = fault.may_pass_unnoticed() || *name == "fsync-error";
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let (what, evidence) = loop {
            let what = fault.begin(&mut cluster, &mut random).await.unwrap();
            tokio::time::sleep(fault.draw_duration(&mut random)).await;
            let evidence = fault.end(&mut cluster).await.unwrap();
            println!("{name}: {what}: {evidence:?}");
            recover(&mut cluster).await;
            // Repeats a fault that left no evidence, because the affected process may have been idle.
            if evidence.is_some() || !may_pass_unnoticed || Instant::now() > deadline {
                break (what, evidence);
            }
        };
        let effect = evidence.unwrap_or_else(|| panic!("no evidence that fault {name} had an effect"));
        injected.push(InjectedFault {
            fault: (*name).to_owned(),
            begun_ns: 0,
            in_force_ns: Some(0),
            healed_ns: Some(1),
            has_restarts: None,
            ended_ns: 1,
            what,
            evidence: Some(effect.description),
            response: effect.response,
        });
    }
    writing.abort();
    injected
}

/// Waits for a healthy cluster. Tolerates a process exit that a fault explains, for example when the process
/// detects damage late.
async fn recover(cluster: &mut Cluster) {
    loop {
        match cluster.wait_until_healthy(PATIENCE).await {
            Ok(()) | Err(ClusterError::Ended { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        let ended = cluster.restart_exited().unwrap();
        if ended.is_empty() {
            return;
        }
        for (error, is_excused) in ended {
            assert!(is_excused, "{error}");
        }
    }
}

/// Spawns a task that runs transactions on both participants, one after another.
fn write(cluster: &Cluster, folder: &Path) -> JoinHandle<()> {
    let recorder = Recorder::create(&folder.join("history.jsonl")).unwrap();
    let executor = Executor::new(cluster, recorder.clone(), Duration::from_secs(10)).unwrap();
    let steps = LAYOUT.names().into_iter().map(|participant| Step {
        participant,
        cell: "account".to_owned(),
        action: Action::Add { delta: 1, floor: 0 },
    });
    let call = Call::Transact {
        transaction: None,
        style: Style::OneShot,
        key: None,
        steps: steps.collect(),
    };
    tokio::spawn(async move {
        loop {
            executor.perform(recorder.new_process(), call.clone()).await;
        }
    })
}

/// Injects these faults on the best network that the machine supports, and runs checkers on their evidence.
fn inject_all(names: &'static [&'static str], checkers: &[&str], seed: u64) {
    let _serial = SERIAL.blocking_lock();
    let folder = tempfile::tempdir().unwrap();
    let (topology, addresses) = Topology::best(LAYOUT, Seed(seed)).unwrap();
    let runtime = topology.clients_runtime().unwrap();
    let executable = Path::new(env!("CARGO_BIN_EXE_jepsen-style-tests"));
    let cluster = Cluster::start_at(topology, addresses, executable, folder.path(), LAYOUT).unwrap();
    let path = folder.path().to_owned();
    let injecting = runtime.spawn(async move { inject(cluster, &path, names, seed).await });
    let injected = runtime.block_on(injecting).unwrap();
    runtime.shutdown_background();
    assert_cleaned_up(folder.path());
    judge(&injected, checkers);
}

/// Checks that no mount, copy or strace log is left.
fn assert_cleaned_up(folder: &Path) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.contains(folder.to_str().unwrap()), "{mounts}");
    for entry in fs::read_dir(folder).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(
            !name.starts_with("saved-") && !name.ends_with(".strace"),
            "{name}"
        );
    }
}

/// Checks that these checkers find no violation, and that evidence of the faults is complete.
fn judge(injected: &[InjectedFault], checkers: &[&str]) {
    let (history, evidence) = (History::default(), Evidence::default());
    let case = Case {
        history: &history,
        evidence: &evidence,
        faults: injected,
    };
    for findings in checker::judge(&case) {
        if checkers.contains(&findings.checker.as_str()) {
            assert_ne!(findings.verdict, Verdict::Invalid, "{findings:?}");
            let is_effect = |missing: &String| missing.starts_with("the effect of");
            assert!(!findings.missing.iter().any(is_effect), "{findings:?}");
        }
    }
}

#[test]
fn the_cluster_survives_power_loss() {
    inject_all(&["power-loss", "power-loss-all"], &[], 1);
}

#[test]
fn disks_fail_stall_and_fill_up() {
    inject_all(
        &["fsync-error", "fsync-stall", "disk-full", "fsync-error"],
        &["fail-stop"],
        2,
    );
}

#[test]
fn damage_is_refused_or_harmless() {
    let names = &[
        "bit-flip", "truncate", "bit-flip", "truncate", "bit-flip", "truncate",
    ];
    inject_all(names, &["corruption"], 3);
}

#[test]
fn stale_and_wiped_folders_are_refused() {
    let names = &[
        "old-copy-participant",
        "old-copy-coordinator",
        "wiped-participant",
        "wiped-coordinator",
    ];
    inject_all(names, &["fencing"], 4);
}
