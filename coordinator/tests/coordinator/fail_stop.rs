//! Fail stop of real processes (R10): a node whose disk fails gives no further definite answer and exits. Its
//! confirmed state survives the restart.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tonic::Streaming;
use tonic::transport::Channel;
use tonic::transport::server::TcpIncoming;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use unanimo_coordinator::{Parts, RunError, run_with};
use unanimo_core::{Decision, Timestamp, TransactionId};
use unanimo_harness::{FailingCalls, SmallDisk, eventually};
use unanimo_proto::v1;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_transport::{Clock, SystemClock};

use crate::cluster::{
    TIMEOUT, TestCluster, TestParticipant, free_port, listen, new_transaction, registration, retry_if_slow,
    submit_request,
};
use crate::node_process::NodeProcess;

/// The destination of the nodes' standard error.
#[derive(Clone, Copy)]
enum LogSink {
    File,
    /// Writes fail: the device is full.
    FullDevice,
    /// Writes fail: the reader has closed the pipe.
    BrokenPipe,
    /// Writes block as soon as the pipe is full: the reader keeps it open, but never reads.
    FullPipe,
}

/// Nodes of the `unanimo` binary, each a process with a folder of its own.
struct Nodes {
    processes: Vec<NodeProcess>,
    folder: TempDir,
    ports: Vec<u16>,
    /// The data folder of each node.
    data: Vec<PathBuf>,
    log_sink: LogSink,
}

impl Nodes {
    /// Starts a node for each data folder.
    fn start(data: Vec<PathBuf>) -> Self {
        Self::start_logging_to(LogSink::File, data)
    }

    fn start_logging_to(log_sink: LogSink, data: Vec<PathBuf>) -> Self {
        let mut nodes = Self {
            folder: TempDir::new().unwrap(),
            ports: data.iter().map(|_| free_port()).collect(),
            processes: Vec::new(),
            data,
            log_sink,
        };
        nodes.processes = (0..nodes.data.len()).map(|index| nodes.spawn(index)).collect();
        nodes
    }

    fn file(&self, index: usize, extension: &str) -> PathBuf {
        self.folder.path().join(format!("node{}.{extension}", index + 1))
    }

    fn restart(&mut self, index: usize) {
        let has_exited = self.processes[index].try_wait().is_some();
        assert!(has_exited, "node {} is already running", index + 1);
        self.processes[index] = self.spawn(index);
    }

    fn spawn(&self, index: usize) -> NodeProcess {
        let mut text = format!(
            "cluster = \"test\"\nnode = {}\nlisten = \"{}\"\ndata = \"{}\"\n",
            index + 1,
            self.address(index),
            self.data[index].display()
        );
        for peer in 0..self.ports.len() {
            let address = self.address(peer);
            text += &format!("[[peers]]\nnode = {}\naddress = \"{address}\"\n", peer + 1);
        }
        // Small files, and few deliveries to unreachable members, keep the load of the test low. The election
        // timeouts match `TestCluster`: a busy machine may stall a leader for seconds.
        text += "[raft]\nlog_segment_mib = 8\nelection_min_ms = 2000\nelection_max_ms = 4000\n[limits]\ncompleting = 1\n";
        let config = self.file(index, "toml");
        fs::write(&config, text).unwrap();
        let stderr: Stdio = match self.log_sink {
            LogSink::File => return NodeProcess::start(&config),
            LogSink::FullDevice => File::options().write(true).open("/dev/full").unwrap().into(),
            LogSink::BrokenPipe => std::io::pipe().map(|(_reader, writer)| writer).unwrap().into(),
            LogSink::FullPipe => Stdio::piped(),
        };
        // Enough output to fill a pipe.
        NodeProcess::start_with(&[], &config, |command| {
            command.stderr(stderr).env("RUST_LOG", "debug")
        })
    }

    fn address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index])
    }

    /// Injects errors into these system calls of a node.
    fn fail(&self, index: usize, calls: &str) -> FailingCalls {
        FailingCalls::of(self.processes[index].id(), calls, self.file(index, "strace"))
    }

    async fn coordinator(&self, index: usize) -> CoordinatorClient<Channel> {
        let address = format!("http://{}", self.address(index));
        eventually("a connection", async || {
            CoordinatorClient::connect(address.clone()).await.ok()
        })
        .await
    }

    /// Opens a health `Watch` call, which stays open until the node stops.
    async fn watch_health(&self, index: usize) -> Streaming<HealthCheckResponse> {
        let address = format!("http://{}", self.address(index));
        let channel = Channel::from_shared(address).unwrap().connect().await.unwrap();
        let mut health = HealthClient::new(channel);
        let mut answers = health
            .watch(HealthCheckRequest::default())
            .await
            .unwrap()
            .into_inner();
        answers.message().await.unwrap();
        answers
    }

    async fn status(&self, index: usize) -> v1::GetStatusReply {
        eventually("a status", async || self.poll_status(index).await).await
    }

    async fn poll_status(&self, index: usize) -> Option<v1::GetStatusReply> {
        let mut admin = AdminClient::connect(format!("http://{}", self.address(index)))
            .await
            .ok()?;
        Some(
            admin
                .get_status(v1::GetStatusRequest::default())
                .await
                .ok()?
                .into_inner(),
        )
    }

    /// The index of the ready leader.
    async fn leader(&self) -> usize {
        eventually("an election", async || {
            for index in 0..self.ports.len() {
                if self.poll_status(index).await.is_some_and(|status| status.ready) {
                    return Some(index);
                }
            }
            None
        })
        .await
    }

    async fn register(&self, participant: &TestParticipant) {
        self.register_at(participant.name().as_str(), participant.address())
            .await;
    }

    async fn register_at(&self, name: &str, address: &str) {
        let request = registration(name, address);
        let mut client = self.coordinator(self.leader().await).await;
        eventually("a registration", async || {
            client.register(request.clone()).await.ok()
        })
        .await;
    }

    /// Commits a transaction at this node, with retries.
    async fn commit(&self, index: usize, participant: &TestParticipant) -> TransactionId {
        let transaction = new_transaction();
        let mut client = self.coordinator(index).await;
        let request = submit_request(transaction, &[(participant, "x")]);
        let reply = eventually("a commit", async || client.submit(request.clone()).await.ok()).await;
        assert_eq!(decision(reply.into_inner().outcome), Decision::Commit);
        transaction
    }

    /// The outcome of a transaction according to this node.
    async fn outcome(&self, index: usize, transaction: TransactionId) -> Option<Decision> {
        let mut client = self.coordinator(index).await;
        let request = v1::GetOutcomeRequest {
            cluster: "test".to_owned(),
            transaction: transaction.to_string(),
            idempotency_key: String::new(),
            identity: String::new(),
        };
        let reply = eventually("an outcome", async || {
            client.get_outcome(request.clone()).await.ok()
        })
        .await;
        match reply.into_inner().known.unwrap() {
            v1::get_outcome_reply::Known::Outcome(outcome) => Some(decision(Some(outcome))),
            v1::get_outcome_reply::Known::Undecided(_) => None,
        }
    }

    /// Asserts that the node exited with code 1, and that the last line of its log has the cause and the
    /// remedy.
    fn assert_logged(&self, index: usize, status: ExitStatus, what: &[&str]) {
        let log = self.processes[index].log();
        assert_eq!(status.code(), Some(1), "{status}: {log}");
        let last = log.lines().last().unwrap();
        for expected_text in ["the storage of this node failed", "start the node again"]
            .iter()
            .chain(what)
        {
            assert!(last.contains(expected_text), "{expected_text}: {log}");
        }
    }
}

fn decision(outcome: Option<v1::Outcome>) -> Decision {
    unanimo_proto::Outcome::try_from(outcome).unwrap().0
}

fn folder(parent: &Path, index: usize) -> PathBuf {
    parent.join(format!("data{}", index + 1))
}

/// Makes every system call of this kind fail while initiators submit transactions. The node must not confirm
/// any of them. Returns how long the node takes to exit.
async fn time_to_exit_after_failure(call: &str, expected_texts: &[&str]) -> (Duration, ()) {
    let disk = TempDir::new().unwrap();
    let mut nodes = Nodes::start(vec![folder(disk.path(), 0)]);
    let a = TestParticipant::start_unregistered("a").await;
    nodes.register(&a).await;
    let mut confirmed = Vec::new();
    for _ in 0..5 {
        confirmed.push(nodes.commit(0, &a).await);
    }
    let client = nodes.coordinator(0).await;
    // An open call must not delay the exit.
    let _watching = nodes.watch_health(0).await;
    let failing = nodes.fail(0, call);
    let asked: Vec<TransactionId> = (0..20).map(|_| new_transaction()).collect();
    let submit = |transaction: &TransactionId| {
        let (mut client, request) = (client.clone(), submit_request(*transaction, &[(&a, "x")]));
        async move { client.submit(request).await }
    };
    let answers = futures::future::join_all(asked.iter().map(submit));
    for answer in tokio::time::timeout(TIMEOUT, answers).await.unwrap() {
        assert!(answer.is_err(), "confirmed after the disk had failed: {answer:?}");
    }
    let refused = Instant::now();
    let status = nodes.processes[0].ended().await;
    let took = refused.elapsed();
    nodes.assert_logged(0, status, expected_texts);
    // The node must not retry a failed call: the kernel may report success for bytes that it has dropped.
    let mut failed = failing.failed_files();
    failed.retain(|file| file.contains("/log/"));
    let calls = failed.len();
    failed.sort_unstable();
    failed.dedup();
    assert!(
        calls > 0 && failed.len() == calls,
        "no call failed, or a call was retried: {failed:?}"
    );
    // All confirmed transactions survive the restart.
    nodes.restart(0);
    for transaction in confirmed {
        assert_eq!(nodes.outcome(0, transaction).await, Some(Decision::Commit));
    }
    nodes.commit(0, &a).await;
    (took, ())
}

/// Time limit for the exit of a failed node. The node must not wait for open calls, which would take five
/// seconds.
const EXIT_LIMIT: Duration = Duration::from_secs(4);

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_fsync_fails_exits_and_confirms_nothing_more() {
    let expected_texts = ["raft log could not sync", "Input/output error"];
    retry_if_slow(EXIT_LIMIT, async || {
        time_to_exit_after_failure("fdatasync", &expected_texts).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_writes_fail_exits_and_confirms_nothing_more() {
    let expected_texts = ["raft log could not write", "Input/output error"];
    retry_if_slow(EXIT_LIMIT, async || {
        time_to_exit_after_failure("pwrite64", &expected_texts).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_exits_on_a_full_disk_and_recovers_once_space_is_freed() {
    let disk = SmallDisk::of_mib(128);
    let mut nodes = Nodes::start(vec![folder(disk.path(), 0)]);
    let a = TestParticipant::start_unregistered("a").await;
    nodes.register(&a).await;
    // Each transaction that got a definite answer, and whether it committed.
    let mut decisions = vec![(nodes.commit(0, &a).await, true)];
    // Transactions with many members produce large log entries. The members are unreachable, so that
    // deliveries add no load.
    let members: Vec<String> = (0..64).map(|member| format!("{member:0>64}")).collect();
    for member in &members {
        nodes.register_at(member, "127.0.0.1:1").await;
    }
    disk.fill();
    // Uses up the preallocated segments.
    let client = nodes.coordinator(0).await;
    let abort = || {
        let (mut client, transaction) = (client.clone(), new_transaction());
        let request = v1::AbortTransactionRequest {
            cluster: "test".to_owned(),
            transaction: transaction.to_string(),
            participants: members.clone(),
            attempt: Default::default(),
            idempotency_key: String::new(),
            identity: String::new(),
        };
        async move { client.abort(request).await.map(|_| (transaction, false)) }
    };
    let status = eventually("the node's exit", async || {
        let asked: Vec<_> = std::iter::repeat_with(abort).take(64).collect();
        // All calls get an answer.
        let answers = tokio::time::timeout(TIMEOUT, futures::future::join_all(asked))
            .await
            .unwrap();
        decisions.extend(answers.into_iter().flatten());
        nodes.processes[0].try_wait()
    })
    .await;
    nodes.assert_logged(0, status, &["No space left on device"]);
    disk.free();
    nodes.restart(0);
    for (transaction, committed) in decisions {
        let found = nodes.outcome(0, transaction).await;
        assert_eq!(
            found.map(|found| found.is_commit()),
            Some(committed),
            "{transaction}"
        );
    }
    nodes.commit(0, &a).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_fails_is_replaced_and_rejoins() {
    let disk = TempDir::new().unwrap();
    let mut nodes = Nodes::start((0..3).map(|index| folder(disk.path(), index)).collect());
    let a = TestParticipant::start_unregistered("a").await;
    nodes.register(&a).await;
    let failed = nodes.leader().await;
    let before = nodes.commit(failed, &a).await;
    let failing = nodes.fail(failed, "fdatasync");
    // The other nodes continue.
    let other = (failed + 1) % 3;
    let during = nodes.commit(other, &a).await;
    let status = nodes.processes[failed].ended().await;
    nodes.assert_logged(failed, status, &["could not sync"]);
    drop(failing);
    let after = nodes.commit(other, &a).await;
    nodes.restart(failed);
    for transaction in [before, during, after] {
        assert_eq!(nodes.outcome(failed, transaction).await, Some(Decision::Commit));
    }
    let caught_up = nodes.status(other).await.applied_index;
    eventually("the follower has caught up", async || {
        (nodes.poll_status(failed).await?.applied_index >= caught_up).then_some(())
    })
    .await;
}

/// Checks that nodes work while their log output cannot be written: the leader replicates to a restarted
/// follower, and these two then commit without the third node.
async fn replicate_while_logging_to(log_sink: LogSink) {
    let disk = TempDir::new().unwrap();
    let data = (0..3).map(|index| folder(disk.path(), index)).collect();
    let mut nodes = Nodes::start_logging_to(log_sink, data);
    let a = TestParticipant::start_unregistered("a").await;
    nodes.register(&a).await;
    let leader = nodes.leader().await;
    let (back, gone) = ((leader + 1) % 3, (leader + 2) % 3);
    nodes.processes[back].kill();
    nodes.commit(leader, &a).await;
    nodes.restart(back);
    let caught_up = nodes.status(leader).await.applied_index;
    eventually("the follower has caught up", async || {
        (nodes.poll_status(back).await?.applied_index >= caught_up).then_some(())
    })
    .await;
    nodes.processes[gone].kill();
    let transaction = nodes.commit(leader, &a).await;
    assert_eq!(nodes.outcome(back, transaction).await, Some(Decision::Commit));
    for index in [leader, back] {
        assert_eq!(nodes.processes[index].try_wait(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_whose_log_output_goes_to_a_full_disk_keep_running() {
    replicate_while_logging_to(LogSink::FullDevice).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_whose_log_output_has_lost_its_reader_keep_running() {
    replicate_while_logging_to(LogSink::BrokenPipe).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_whose_log_output_is_not_read_keep_running() {
    replicate_while_logging_to(LogSink::FullPipe).await;
}

/// A clock that panics once a test has set the flag.
#[derive(Default)]
struct PanickingClock(AtomicBool);

impl Clock for PanickingClock {
    fn now(&self) -> Timestamp {
        assert!(!self.0.load(Ordering::Relaxed), "injected clock panic");
        SystemClock.now()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_exits_with_the_reason_when_a_task_panics() {
    let cluster = TestCluster::stopped(1, "");
    let (config, clock) = (cluster.config(0), Arc::new(PanickingClock::default()));
    let listener = listen(&config.listen).await;
    let parts = Parts {
        clock: clock.clone(),
        ..Parts::real(&config).unwrap()
    };
    let running = tokio::spawn(run_with(
        config,
        parts,
        TcpIncoming::from(listener),
        std::future::pending(),
    ));
    eventually("a leader", async || {
        cluster.poll_status(0).await.filter(|status| status.ready)
    })
    .await;
    clock.0.store(true, Ordering::Relaxed);
    let ended = tokio::time::timeout(TIMEOUT, running).await.unwrap().unwrap();
    let error = ended.unwrap_err();
    assert!(matches!(error, RunError::Panicked(_)), "{error:?}");
    for expected_text in ["injected clock panic", "Start it again"] {
        assert!(
            error.to_string().contains(expected_text),
            "{expected_text}: {error}"
        );
    }
}
