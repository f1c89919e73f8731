//! Faults of processes, limits, clocks, membership and disks on a real cluster. Each has to take effect,
//! report evidence, and leave a healthy cluster. A fault without an effect must not report evidence.
//!
//! A fault that the machine does not support fails its test, because a skipped test looks like a pass.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

mod databases;
mod disks;

use std::path::Path;

use jepsen_style_tests::cluster::{Cluster, Layout, Member};
use jepsen_style_tests::history::{Action, Answer, Call, Recorder, Step, Style};
use jepsen_style_tests::nemesis::{self, Fault};
use jepsen_style_tests::random::Seed;
use jepsen_style_tests::workload::Executor;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use tokio::sync::Mutex;
use unanimo_harness::{PATIENCE, eventually};

const LAYOUT: Layout = Layout {
    coordinators: 3,
    participants: 2,
    replaced: 0,
};

/// Serialises the tests: each cluster has many processes, and load would cause additional elections.
static SERIAL: Mutex<()> = Mutex::const_new(());

async fn cluster(folder: &Path) -> Cluster {
    let executable = Path::new(env!("CARGO_BIN_EXE_jepsen-style-tests"));
    let mut cluster = Cluster::start(executable, folder, LAYOUT).unwrap();
    cluster.wait_until_healthy(PATIENCE).await.unwrap();
    cluster
}

fn fault(name: &str) -> Box<dyn Fault> {
    let all = nemesis::all();
    let fault = all.into_iter().find(|fault| fault.name() == name).unwrap();
    assert_eq!(fault.unavailable(), None, "this machine cannot inject {name}");
    fault
}

/// Injects a fault for its minimum duration, and returns its evidence.
async fn inject_fault(fault: &mut dyn Fault, cluster: &mut Cluster, random: &mut StdRng) -> Option<String> {
    let what = fault.begin(cluster, random).await.unwrap();
    let shortest = (0..20).map(|_| fault.draw_duration(random)).min().unwrap();
    tokio::time::sleep(shortest).await;
    let evidence = fault.end(cluster).await.unwrap();
    println!("{}: {what}: {evidence:?}", fault.name());
    evidence.map(|effect| effect.description)
}

/// Injects these faults, and checks that each took effect and left a healthy cluster.
async fn inject_all(names: &[&str], seed: u64) {
    let _serial = SERIAL.lock().await;
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = cluster(folder.path()).await;
    let mut random = Seed(seed).stream("faults");
    for name in names {
        let mut fault = fault(name);
        let evidence = inject_fault(fault.as_mut(), &mut cluster, &mut random).await;
        assert!(evidence.is_some(), "{name} did not happen");
        cluster.wait_until_healthy(PATIENCE).await.unwrap();
        assert!(cluster.ended().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_and_restarts_take_effect() {
    let names = [
        "kill-leader",
        "kill-follower",
        "kill-participant",
        "kill-several",
        "kill-all",
        "rolling-restart",
        "leader-transfer",
    ];
    inject_all(&names, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exit_without_a_fault_is_unexcused() {
    let _serial = SERIAL.lock().await;
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = cluster(folder.path()).await;
    assert!(cluster.unexcused_exits().is_empty());
    let process = cluster.process(Member::Participant(2)).unwrap();
    kill(Pid::from_raw(process.cast_signed()), Signal::SIGKILL).unwrap();
    let exit = eventually("the report of the exit", async || cluster.unexcused_exits().pop()).await;
    let exit = exit.to_string();
    assert!(exit.starts_with("p2 "), "{exit}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pauses_take_effect() {
    let names = [
        "pause-leader",
        "pause-leader-long",
        "pause-follower",
        "pause-participant",
        "pause-several",
        "pause-all",
    ];
    inject_all(&names, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_and_clock_faults_take_effect() {
    let names = [
        "file-descriptors",
        "clock-jump",
        "clock-strobe",
        "clock-drift",
        "monotonic-offset",
    ];
    inject_all(&names, 3).await;
}

/// A call that every participant can commit.
fn deposit() -> Call {
    let add = |participant| Step {
        participant: format!("p{participant}"),
        cell: "account".to_owned(),
        action: Action::Add { delta: 1, floor: 0 },
    };
    Call::Transact {
        transaction: None,
        style: Style::OneShot,
        key: None,
        steps: (1..=LAYOUT.participants).map(add).collect(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_fault_takes_effect() {
    let _serial = SERIAL.lock().await;
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = cluster(folder.path()).await;
    let mut fault = fault("memory");
    let recorder = Recorder::create(&folder.path().join("history.jsonl")).unwrap();
    let executor = Executor::new(&cluster, recorder.clone(), PATIENCE).unwrap();
    // Generates load, because an idle process may need no further memory.
    let load = async {
        loop {
            executor.perform(recorder.new_process(), deposit()).await;
        }
    };
    let mut random = Seed(6).stream("faults");
    let injections = async {
        for _ in 0..3 {
            let evidence = inject_fault(fault.as_mut(), &mut cluster, &mut random).await;
            assert!(evidence.is_some());
            cluster.wait_until_healthy(PATIENCE).await.unwrap();
        }
    };
    tokio::select! {
        () = load => {}
        () = injections => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_and_participants_continue_after_every_node_was_replaced() {
    let _serial = SERIAL.lock().await;
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = cluster(folder.path()).await;
    let recorder = Recorder::create(&folder.path().join("history.jsonl")).unwrap();
    let executor = Executor::new(&cluster, recorder.clone(), PATIENCE).unwrap();
    let mut executor = executor.with_membership_changes(cluster.follow());
    let mut random = Seed(4).stream("faults");
    let mut fault = fault("membership");
    for replaced in 1..=3 {
        let evidence = inject_fault(fault.as_mut(), &mut cluster, &mut random)
            .await
            .unwrap();
        let votes = format!("c{} is a voter, c{replaced} is not", replaced + 3);
        assert!(evidence.contains(&votes), "{evidence}");
        cluster.wait_until_healthy(PATIENCE).await.unwrap();
    }
    assert_eq!(cluster.layout().nodes().collect::<Vec<_>>(), [4, 5, 6]);
    let former = [1, 2, 3].map(Member::Coordinator);
    assert_eq!(cluster.former(), former);
    assert!(former.iter().all(|member| cluster.process(*member).is_none()));
    executor.refresh_membership().unwrap();
    let (_, call, answer) = executor.perform(recorder.new_process(), deposit()).await;
    assert_eq!(answer, Some(Answer::Committed));
    let transaction = call.transaction().unwrap();
    let query = |node| Call::Query { transaction, node };
    for node in LAYOUT.nodes() {
        let (_, sent, _) = executor.perform(recorder.new_process(), query(node)).await;
        assert_eq!(sent, query(node + 3));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fault_without_an_effect_has_no_evidence() {
    let _serial = SERIAL.lock().await;
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = cluster(folder.path()).await;
    let mut random = Seed(5).stream("faults");
    let mut pause = fault("pause-several");
    pause.begin(&mut cluster, &mut random).await.unwrap();
    for member in LAYOUT.members() {
        // Another program resumes the processes.
        let process = cluster.process(member).unwrap();
        kill(Pid::from_raw(process.try_into().unwrap()), Signal::SIGCONT).unwrap();
    }
    assert_eq!(pause.end(&mut cluster).await.unwrap(), None);

    let mut limit = fault("file-descriptors");
    limit.begin(&mut cluster, &mut random).await.unwrap();
    for member in LAYOUT.members() {
        let process = cluster.process(member).unwrap().to_string();
        let lifted = std::process::Command::new("prlimit")
            .args(["--pid", &process, "--nofile=1000:"])
            .status();
        assert!(lifted.unwrap().success());
    }
    assert_eq!(limit.end(&mut cluster).await.unwrap(), None);

    let mut clock = fault("clock-jump");
    clock.begin(&mut cluster, &mut random).await.unwrap();
    for member in LAYOUT.members() {
        // Another program corrects the clock.
        let file = cluster.log(member).with_extension("clock");
        if file.exists() {
            std::fs::write(&file, "+0\n").unwrap();
        }
    }
    assert_eq!(clock.end(&mut cluster).await.unwrap(), None);
    cluster.wait_until_healthy(PATIENCE).await.unwrap();
}

#[test]
fn an_unknown_name_beside_all_is_refused() {
    // Passes a file as `--folder`, so that no cluster starts even if the command wrongly accepts the name.
    let file = tempfile::NamedTempFile::new().unwrap();
    for flag in ["--nemesis", "--workload"] {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_jepsen-style-tests"))
            .args(["soak", "--minutes", "0", flag, "all,typo", "--folder"])
            .arg(file.path())
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("\"typo\""), "{flag}: {error}");
    }
}
