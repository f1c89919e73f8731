//! Every workload on a cluster without faults: most transactions commit, and every client receives the
//! outcome.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use jepsen_style_tests::cluster::{Cluster, Layout};
use jepsen_style_tests::history::{Action, Answer, Call, Event, History, Kind, Recorder, Step, Style};
use jepsen_style_tests::random::Seed;
use jepsen_style_tests::workload::{Executor, Workload, all};
use unanimo_harness::{PATIENCE, retry_until_ok, within_patience};

const LAYOUT: Layout = Layout {
    coordinators: 3,
    participants: 3,
    replaced: 0,
};
/// Timeout of a client's operation. It has to suffice on the slowest machine, because an unknown outcome
/// fails the test. A call to a participant gets a fifth of this time, which still outlasts a disk stall.
const TIMEOUT: Duration = Duration::from_secs(60);
const CLIENTS: usize = 3;
/// Number of requests of each client.
const TURNS: usize = 25;
/// The reason in a No vote after an election: the new leader resends Prepare without the operation, which the
/// former leader had not delivered.
const UNREACHED: &str = "this participant never saw its operation";

#[tokio::test(flavor = "multi_thread")]
async fn every_workload_mostly_commits_and_no_outcome_is_unknown() {
    let folder = tempfile::tempdir().unwrap();
    let executable = Path::new(env!("CARGO_BIN_EXE_jepsen-style-tests"));
    let cluster = Cluster::start(executable, folder.path(), LAYOUT).unwrap();
    cluster.wait_for_leader(PATIENCE).await.unwrap();
    for workload in all() {
        let opening = folder.path().join("opening.jsonl");
        open(&cluster, &opening, workload.opening(LAYOUT)).await;
        let path = folder.path().join(format!("{}.jsonl", workload.name()));
        let before = epoch(&cluster).await;
        let history = within_patience(workload.name(), history(&cluster, &path, workload.as_ref())).await;
        let had_election = epoch(&cluster).await != before;
        judge(workload.name(), &history, had_election);
    }
}

async fn epoch(cluster: &Cluster) -> u64 {
    let leader = cluster.wait_for_leader(PATIENCE).await.unwrap();
    cluster.wait_for_status(leader, PATIENCE).await.unwrap().epoch
}

/// Commits the opening state. Retries, because the cluster refuses it until the participants have registered.
async fn open(cluster: &Cluster, path: &Path, opening: Vec<Step>) {
    let recorder = Recorder::create(path).unwrap();
    let executor = Executor::new(cluster, recorder.clone(), TIMEOUT).unwrap();
    for name in LAYOUT.names() {
        let steps = opening.iter().filter(|step| step.participant == name);
        let call = Call::Transact {
            transaction: None,
            style: Style::OneShot,
            key: None,
            steps: steps.cloned().collect(),
        };
        retry_until_ok(&format!("the opening state of {name}"), async || {
            match executor.perform(recorder.new_process(), call.clone()).await {
                (_, _, Some(Answer::Committed)) => Ok(()),
                (_, _, answer) => Err(answer),
            }
        })
        .await;
    }
}

/// Runs clients and returns the history.
async fn history(cluster: &Cluster, path: &Path, workload: &dyn Workload) -> History {
    let recorder = Recorder::create(path).unwrap();
    let executor = Executor::new(cluster, recorder.clone(), TIMEOUT).unwrap();
    let clients = (0..CLIENTS).map(|number| {
        let random = Seed(7).stream(&format!("client-{number}"));
        let mut work = workload.client(LAYOUT, number, random);
        let (executor, mut process) = (executor.clone(), recorder.new_process());
        async move {
            for _ in 0..TURNS {
                process = executor.turn(process, work.as_mut()).await;
            }
        }
    });
    futures::future::join_all(clients).await;
    recorder.finish(path).unwrap()
}

/// Checks the history of a workload. `had_election` excuses `UNREACHED` aborts: on a busy machine, late
/// heartbeats may cause an election.
fn judge(name: &str, history: &History, had_election: bool) {
    let mut completed: BTreeMap<&str, usize> = BTreeMap::new();
    for (invoked, event) in history.operations() {
        let event = event.unwrap_or_else(|| panic!("{name}: {invoked:?} did not complete"));
        let left = error_contains(event, "went away");
        let what = match event.kind {
            _ if left => "left",
            // One node did not answer in time, and the cluster refused the retry.
            Kind::Info if may_fail(invoked, history) && error_contains(event, "; then it was refused: ") => {
                "refused"
            }
            Kind::Info => panic!("{name}: unknown outcome of {event:?}"),
            Kind::Ok => "ok",
            Kind::Fail if is_refused(event) || may_fail(invoked, history) => "refused",
            // A query may go unanswered, because it is sent to a single node with a short timeout.
            Kind::Fail
                if matches!(invoked.call, Call::Query { .. })
                    && error_contains(event, "no coordinator answered") =>
            {
                "unanswered"
            }
            Kind::Fail if had_election && error_contains(event, UNREACHED) => "unreached",
            Kind::Fail => "failed",
            Kind::Invoke => unreachable!("an invocation is not a completion"),
        };
        *completed.entry(what).or_default() += 1;
        if event.kind == Kind::Ok {
            assert_reads_filled(name, event);
        }
    }
    println!("{name}: {completed:?}");
    let count = |what| completed.get(what).copied().unwrap_or_default();
    assert_eq!(count("failed"), 0, "{name}: {completed:?}");
    assert!(
        count("ok") > count("refused") + count("left") + count("unanswered"),
        "{name}: {completed:?}"
    );
}

/// Whether a store refused the operation by its own rules.
fn is_refused(event: &Event) -> bool {
    let answer = match &event.answer {
        Some(Answer::Aborted(reason)) => reason.as_str(),
        Some(Answer::Committed | Answer::Undecided | Answer::Expired) | None => "",
    };
    let error = event.error.as_deref().unwrap_or_default();
    ["is locked by another", "would leave less than", "on purpose"]
        .iter()
        .any(|rule| answer.contains(rule) || error.contains(rule))
}

fn error_contains(event: &Event, what: &str) -> bool {
    event.error.as_ref().is_some_and(|error| error.contains(what))
}

/// Whether the transaction may fail: a client aborts it, or its id or key belongs to another request.
fn may_fail(invoked: &Event, history: &History) -> bool {
    let Call::Transact { transaction, key, .. } = &invoked.call else {
        return false;
    };
    history.events.iter().any(|event| match &event.call {
        Call::Abort {
            transaction: aborted, ..
        } => *transaction == Some(*aborted),
        Call::Transact {
            transaction: same_id,
            key: same_key,
            steps,
            ..
        } => {
            let same =
                (same_id.is_some() && same_id == transaction) || (same_key.is_some() && same_key == key);
            same && steps != invoked.call.steps()
        }
        Call::Query { .. } | Call::LookUp { .. } => false,
    })
}

/// Checks that a committed interactive transaction has a value for each of its reads.
fn assert_reads_filled(name: &str, event: &Event) {
    let Call::Transact {
        style: Style::Interactive,
        steps,
        ..
    } = &event.call
    else {
        return;
    };
    for step in steps {
        if let Action::Read { number, list } = &step.action {
            assert!(number.is_some() && list.is_some(), "{name}: {event:?}");
        }
    }
}
