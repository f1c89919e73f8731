//! A cluster of real coordinator nodes on loopback, each with its own folder, and scripted participants.

mod joiner;
mod participant;

use std::collections::BTreeSet;
use std::error::Error as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use unanimo_coordinator::{Config, Parts, RunError, run_with};
use unanimo_core::{Decision, Operation, ParticipantId, Timestamp, TransactionId, Vote};
use unanimo_harness::{Authority, PortBlock, TestMetrics, eventually};
use unanimo_proto::v1::{self, admin_client::AdminClient, coordinator_client::CoordinatorClient};
use unanimo_proto::{ErrorReason, definite, reason_of};
use unanimo_table::TableError;
use unanimo_transport::certificate::Certificate;
use unanimo_transport::{Acceptor, Clock, Connector, SystemClock, TlsConnector, certificate_refused};

pub(crate) use joiner::{Joiner, joining, refused, refused_without_retry};
pub(crate) use participant::{Behaviour, ReceivedMessage, TestParticipant};

/// Timeout of single calls and waits in tests. Longer than a stall of the disk or the processor.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Retry budget for a scenario that a machine stall may spoil. It is exhausted once three minutes have passed
/// and five attempts have failed.
pub(crate) struct Attempts {
    failed: u32,
    deadline: tokio::time::Instant,
}

impl Attempts {
    pub(crate) fn start() -> Self {
        Self {
            failed: 0,
            deadline: tokio::time::Instant::now() + TIMEOUT * 3,
        }
    }

    /// Permits another attempt, or fails the test with the reason.
    pub(crate) fn repeat(&mut self, reason: &str) {
        self.failed += 1;
        let is_permitted = self.failed < 5 || tokio::time::Instant::now() < self.deadline;
        assert!(is_permitted, "{} attempts; the last one: {reason}", self.failed);
        eprintln!("retrying: {reason}");
    }
}

/// Repeats a scenario until one run takes less than `limit`, and returns that run's result. A stall of the
/// machine thus only costs a retry, while a scenario that is always slow fails the test.
pub(crate) async fn retry_if_slow<T>(limit: Duration, mut scenario: impl AsyncFnMut() -> (Duration, T)) -> T {
    let mut attempts = Attempts::start();
    loop {
        let (took, result) = scenario().await;
        if took < limit {
            return result;
        }
        attempts.repeat(&format!("took {took:?}, not less than {limit:?}"));
    }
}

/// Retries while there is no leader or the outcome is unknown, as initiators do. On a busy machine the leader
/// may change at any time, handshakes may time out, and a node closes a connection whose client answers a
/// ping too late.
pub(crate) async fn until_known<T>(
    mut ask: impl AsyncFnMut() -> Result<T, tonic::Status>,
) -> Result<T, tonic::Status> {
    eventually("a definite answer", async || {
        let answer = ask().await;
        let is_unknown = |error: &tonic::Status| match reason_of(error) {
            // A stall makes any participant look overloaded.
            Some(ErrorReason::Overloaded) => error.message().contains("is overloaded"),
            Some(reason) => matches!(reason, ErrorReason::NoLeader | ErrorReason::OutcomeUnknown),
            // Only errors of the connection have a source.
            None if error.source().is_some() => !certificate_refused(error),
            None => error.code() == tonic::Code::Unavailable,
        };
        (!answer.as_ref().is_err_and(is_unknown)).then_some(answer)
    })
    .await
}

/// Submits in the background until there is a decision: the leader may change at any time, and after a stall
/// of the disk the outcome of a call is unknown.
pub(crate) fn submit_until_decided(
    client: &CoordinatorClient<Channel>,
    request: v1::SubmitRequest,
) -> JoinHandle<v1::SubmitReply> {
    let (mut client, deadline) = (client.clone(), std::time::Instant::now() + TIMEOUT * 3);
    tokio::spawn(async move {
        loop {
            match client.submit(request.clone()).await {
                Ok(reply) => return reply.into_inner(),
                Err(error) => assert!(
                    !definite(&error) && std::time::Instant::now() < deadline,
                    "{error}"
                ),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
}

/// Records the metrics of this thread, without the coordinator's prefix in their names.
pub(crate) fn record_metrics() -> TestMetrics {
    TestMetrics::start("unanimo_coordinator_")
}

/// A connection to the admin service.
pub(crate) async fn admin(address: &str) -> AdminClient<Channel> {
    let address = format!("http://{address}");
    eventually("a connection", async || {
        AdminClient::connect(address.clone()).await.ok()
    })
    .await
}

/// A port that stays reserved for this process, so that no other process binds it while a node is down.
pub(crate) fn free_port() -> u16 {
    static BLOCKS: Mutex<Vec<PortBlock>> = Mutex::new(Vec::new());
    static ALLOCATED: AtomicU16 = AtomicU16::new(0);
    let mut blocks = BLOCKS.lock().unwrap();
    let index = ALLOCATED.fetch_add(1, Ordering::Relaxed) % PortBlock::PORTS;
    if index == 0 {
        blocks.push(PortBlock::claim().unwrap());
    }
    blocks.last().unwrap().port(index)
}

/// A new transaction id. The clock's milliseconds and a counter are enough to be unique in a test.
pub(crate) fn new_transaction() -> TransactionId {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap();
    TransactionId::new(
        Timestamp::from_unix_ms(now.as_millis() as u64),
        u128::from(NEXT.fetch_add(1, Ordering::Relaxed)),
    )
}

/// The reply to an initiator.
pub(crate) type SubmitAnswer = Result<tonic::Response<v1::SubmitReply>, tonic::Status>;

pub(crate) struct TestCluster {
    folder: TempDir,
    ports: Vec<u16>,
    extra: String,
    /// The range of the election timeout in milliseconds.
    election_ms: (u64, u64),
    nodes: Vec<Option<RunningNode>>,
    clocks: Vec<Arc<ShiftedClock>>,
    tls: Option<ClusterTls>,
}

struct ClusterTls {
    nodes: Vec<PathBuf>,
    operator: TlsConnector,
    /// The line with the configuration key `tls`, if any.
    setting: &'static str,
}

/// A wall clock that a test can set.
#[derive(Default)]
pub(crate) struct ShiftedClock {
    shift_ms: AtomicI64,
}

impl ShiftedClock {
    /// Sets the offset from the system clock.
    pub(crate) fn shift(&self, milliseconds: i64) {
        self.shift_ms.store(milliseconds, Ordering::SeqCst);
    }
}

impl Clock for ShiftedClock {
    fn now(&self) -> Timestamp {
        let real = SystemClock::shared().now().unix_ms();
        Timestamp::from_unix_ms(real.saturating_add_signed(self.shift_ms.load(Ordering::SeqCst)))
    }
}

struct RunningNode {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), RunError>>,
}

/// The default election timeout. A busy machine or disk may stall a leader for seconds, so the timeout is
/// long: the leader should change only when a test causes it.
const LONG_ELECTION_MS: (u64, u64) = (2000, 4000);
/// An election timeout longer than any stall, for tests that need a stable leader and only one election.
const RARE_ELECTION_MS: (u64, u64) = (15_000, 30_000);
/// The election timeout for tests without a majority. It is short because a stopping node waits several such
/// timeouts for a majority.
pub(crate) const SHORT_ELECTION_MS: (u64, u64) = (700, 1400);

impl TestCluster {
    /// Starts `size` nodes and waits for a leader.
    pub(crate) async fn start(size: usize) -> Self {
        Self::start_with(size, "").await
    }

    /// As [`start`](Self::start), with more lines of configuration.
    pub(crate) async fn start_with(size: usize, extra: &str) -> Self {
        Self::stopped(size, extra).start_all_nodes().await
    }

    /// Three nodes for a test that leaves them without a majority.
    pub(crate) async fn start_with_short_elections() -> Self {
        let cluster = Self {
            election_ms: SHORT_ELECTION_MS,
            ..Self::stopped(3, "")
        };
        cluster.start_all_nodes().await
    }

    /// Three nodes for a test in which the leader must not change.
    pub(crate) async fn start_with_rare_elections() -> Self {
        let cluster = Self {
            election_ms: RARE_ELECTION_MS,
            ..Self::stopped(3, "")
        };
        cluster.start_all_nodes().await
    }

    pub(crate) async fn start_all_nodes(mut self) -> Self {
        unanimo_coordinator::mutants::plant_selected().unwrap();
        for index in 0..self.nodes.len() {
            self.start_node(index);
        }
        // Usually the first leader proposes the settings before it accepts transactions. It proposes them
        // later if a member replies slowly.
        eventually("settings of the cluster", async || {
            let status = self.poll_status(self.leader().await).await?;
            (status.level > 0).then_some(())
        })
        .await;
        for index in 0..self.nodes.len() {
            eventually("a leader that all nodes know", async || {
                self.poll_status(index).await.filter(|status| status.leader > 0)
            })
            .await;
        }
        self
    }

    pub(crate) fn stopped(size: usize, extra: &str) -> Self {
        // Logs only errors unless RUST_LOG is set. The test runner shows the log of a failed test.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_test_writer()
            .try_init();
        let ports = (0..size).map(|_| free_port()).collect();
        let nodes = (0..size).map(|_| None).collect();
        Self {
            folder: TempDir::new().unwrap(),
            ports,
            extra: extra.to_owned(),
            election_ms: LONG_ELECTION_MS,
            nodes,
            clocks: (0..size).map(|_| Arc::default()).collect(),
            tls: None,
        }
    }

    /// Starts three nodes with certificates of this authority. They accept plain text, too.
    pub(crate) async fn start_with_tls(authority: &Authority) -> Self {
        let nodes = (1..=3).map(|node| authority.folder(&format!("node/{node}")));
        let tls = ClusterTls {
            nodes: nodes.collect(),
            operator: authority.connector("operator/test"),
            setting: "tls = \"offered\"\n",
        };
        let cluster = Self {
            tls: Some(tls),
            ..Self::stopped(3, "")
        };
        cluster.start_all_nodes().await
    }

    /// Starts three nodes that require TLS, with the certificates that `unanimo cert init` has put in a folder.
    pub(crate) async fn start_with_certificates(folder: &Path) -> Self {
        let operator = unanimo_transport::Credentials::open(folder.join("operator")).unwrap();
        let tls = ClusterTls {
            nodes: (1..=3).map(|node| folder.join(format!("node-{node}"))).collect(),
            operator: TlsConnector::new(operator, unanimo_transport::PlainText::Refused),
            setting: "",
        };
        let cluster = Self {
            tls: Some(tls),
            ..Self::stopped(3, "")
        };
        cluster.start_all_nodes().await
    }

    /// Renews the certificates of all nodes, and returns the serial numbers of the new ones.
    pub(crate) fn renew_certificates(&self, authority: &Authority) -> BTreeSet<String> {
        let renew = |(folder, node): (&PathBuf, usize)| {
            let renewed = authority.folder(&format!("node/{node}"));
            for file in ["tls.crt", "tls.key"] {
                std::fs::copy(renewed.join(file), folder.join(file)).unwrap();
            }
            let certificate = std::fs::read(folder.join("tls.crt")).unwrap();
            Certificate::from_pem(&certificate).unwrap().serial().to_owned()
        };
        let nodes = &self.tls.as_ref().unwrap().nodes;
        nodes.iter().zip(1..).map(renew).collect()
    }

    /// Makes nodes that start after this call refuse plain text.
    pub(crate) fn require_tls(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.setting = "";
        }
    }

    pub(crate) fn clock(&self, index: usize) -> &ShiftedClock {
        &self.clocks[index]
    }

    /// Replaces the additional lines in the configuration of nodes that start later.
    pub(crate) fn configure(&mut self, extra: &str) {
        extra.clone_into(&mut self.extra);
    }

    /// Changes the addresses in the configuration of nodes that start later.
    pub(crate) fn move_nodes(&mut self, change: impl FnOnce(&mut [u16])) {
        change(&mut self.ports);
    }

    pub(crate) fn data(&self, index: usize) -> PathBuf {
        self.folder.path().join(format!("node{}", index + 1))
    }

    pub(crate) fn address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index])
    }

    pub(crate) fn config(&self, index: usize) -> Config {
        self.config_with(index, index + 1, &self.data(index), "test")
    }

    pub(crate) fn config_with(&self, index: usize, node: usize, data: &Path, cluster: &str) -> Config {
        let mut text = format!(
            "cluster = \"{cluster}\"\nnode = {node}\nlisten = \"{}\"\ndata = \"{}\"\nallow_plain_text = true\n",
            self.address(index),
            data.display()
        );
        if let Some(tls) = &self.tls {
            let folder = tls.nodes[index].display();
            text += &format!("certificates = \"{folder}\"\n{}", tls.setting);
        }
        for peer in 0..self.ports.len() {
            text += &format!(
                "[[peers]]\nnode = {}\naddress = \"{}\"\n",
                peer + 1,
                self.address(peer)
            );
        }
        // Small files, so that a test does not write gigabytes.
        let (shortest, longest) = self.election_ms;
        text += &format!(
            "[raft]\nlog_segment_mib = 8\nelection_min_ms = {shortest}\nelection_max_ms = {longest}\n"
        );
        text += &self.extra;
        Config::parse(&text, Path::new("test.toml")).unwrap()
    }

    pub(crate) fn start_node(&mut self, index: usize) {
        self.start_node_with(index, None);
    }

    /// As [`start_node`](Self::start_node). If `connector` is given, the node uses it instead of the
    /// configured one.
    pub(crate) fn start_node_with(&mut self, index: usize, connector: Option<Arc<dyn Connector>>) {
        assert!(self.nodes[index].is_none(), "node {index} is already running");
        let (stop, stopped) = oneshot::channel();
        let (config, clock) = (self.config(index), Arc::clone(&self.clocks[index]));
        let task = tokio::spawn(async move {
            let result = run_with_parts(config, clock, connector, async move { drop(stopped.await) }).await;
            if let Err(error) = &result {
                // Printed, because a test that waits for this node only reports a timeout.
                eprintln!("node {}: {error}", index + 1);
            }
            result
        });
        self.nodes[index] = Some(RunningNode { stop, task });
    }

    /// Stops a node as SIGTERM would.
    pub(crate) async fn stop_node(&mut self, index: usize) {
        self.begin_to_stop_node(index).await.unwrap();
    }

    /// Begins to stop a node. The future completes when it has stopped.
    pub(crate) fn begin_to_stop_node(
        &mut self,
        index: usize,
    ) -> impl Future<Output = Result<(), RunError>> + use<> {
        let node = self.nodes[index].take().unwrap();
        drop(node.stop);
        async { tokio::time::timeout(TIMEOUT, node.task).await.unwrap().unwrap() }
    }

    /// The status of a node, polled until the node answers.
    pub(crate) async fn status(&self, index: usize) -> v1::GetStatusReply {
        eventually("a status", async || self.poll_status(index).await).await
    }

    /// The status of a node, if it answers. For conditions that are polled.
    pub(crate) async fn poll_status(&self, index: usize) -> Option<v1::GetStatusReply> {
        let address = self.address(index);
        let mut admin = match &self.tls {
            Some(tls) => AdminClient::new(tls.operator.channel(&address).ok()?),
            None => AdminClient::connect(format!("http://{address}")).await.ok()?,
        };
        let call = admin.get_status(v1::GetStatusRequest::default());
        Some(
            tokio::time::timeout(Duration::from_secs(10), call)
                .await
                .ok()?
                .ok()?
                .into_inner(),
        )
    }

    /// The index of the ready leader.
    pub(crate) async fn leader(&self) -> usize {
        eventually("an election", async || {
            for index in 0..self.ports.len() {
                let is_running = self.nodes[index].is_some();
                if is_running && self.poll_status(index).await.is_some_and(|status| status.ready) {
                    return Some(index);
                }
            }
            None
        })
        .await
    }

    pub(crate) async fn admin(&self, index: usize) -> AdminClient<Channel> {
        admin(&self.address(index)).await
    }

    pub(crate) async fn coordinator(&self, index: usize) -> CoordinatorClient<Channel> {
        let address = format!("http://{}", self.address(index));
        eventually("a connection", async || {
            CoordinatorClient::connect(address.clone()).await.ok()
        })
        .await
    }

    /// Submits to the leader in the background and waits until `participant` has received `message`.
    ///
    /// Returns the node that runs the transaction, and the pending reply. A request that fails earlier is
    /// submitted again: on a busy machine the leader may change at any time.
    pub(crate) async fn submit_until_received(
        &self,
        request: v1::SubmitRequest,
        participant: &TestParticipant,
        message: &ReceivedMessage,
    ) -> (usize, JoinHandle<SubmitAnswer>) {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            let index = self.leader().await;
            let mut client = self.coordinator(index).await;
            let again = request.clone();
            let mut answer = tokio::spawn(async move { client.submit(again).await });
            tokio::select! {
                () = participant.until_received(message) => return (index, answer),
                early = &mut answer => {
                    let early = early.unwrap();
                    assert!(
                        early.is_err() && tokio::time::Instant::now() < deadline,
                        "{early:?} before {} received {message:?}; it received {:?}",
                        participant.name(),
                        participant.received()
                    );
                }
            }
        }
    }

    /// Submits to one node until the outcome is known.
    pub(crate) async fn submit_at(
        &self,
        index: usize,
        transaction: TransactionId,
        branches: &[(&TestParticipant, &str)],
    ) -> Result<Decision, tonic::Status> {
        let request = submit_request(transaction, branches);
        let mut client = self.coordinator(index).await;
        let reply = until_known(async || client.submit(request.clone()).await).await?;
        let reply = reply.into_inner();
        assert_eq!(reply.transaction, transaction.to_string());
        Ok(unanimo_proto::Outcome::try_from(reply.outcome).unwrap().0)
    }
}

/// Listens on the address of a server that has stopped. Retries while the address is in use, because a child
/// process that another test starts holds this process's sockets until its `exec`.
///
/// Nodes start in spawned tasks, so this function cannot use [`eventually`], whose future is not `Send`.
pub(crate) async fn listen(address: &str) -> TcpListener {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{address}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// As `run`, with an injected clock, and optionally an injected connector.
async fn run_with_parts(
    config: Config,
    clock: Arc<ShiftedClock>,
    connector: Option<Arc<dyn Connector>>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), RunError> {
    let listener = listen(&config.listen).await;
    let mut parts = Parts {
        clock,
        ..open_parts(&config).await?
    };
    if let Some(connector) = connector {
        parts.connector = connector;
    }
    let incoming = Acceptor::new(listener).incoming_with(parts.credentials.clone());
    run_with(config, parts, incoming, shutdown).await
}

/// Opens the node's parts, with retries while connections from its previous run keep the table locked. A real
/// process would release the lock when it exits.
async fn open_parts(config: &Config) -> Result<Parts, RunError> {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        match Parts::real(config) {
            Err(RunError::Table(TableError::Locked { .. })) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            parts => return parts,
        }
    }
}

pub(crate) fn submit_request(
    transaction: TransactionId,
    branches: &[(&TestParticipant, &str)],
) -> v1::SubmitRequest {
    let branch = |(participant, operation): &(&TestParticipant, &str)| v1::Branch {
        participant: participant.name().to_string(),
        operation: operation.as_bytes().to_vec().into(),
    };
    v1::SubmitRequest {
        identity: String::new(),
        idempotency_key: String::new(),
        cluster: "test".to_owned(),
        transaction: transaction.to_string(),
        branches: branches.iter().map(branch).collect(),
        // The longest allowed timeout, so that no vote misses the deadline because of a stall.
        voting_timeout_ms: 60_000,
        ..Default::default()
    }
}

/// The registration of a participant at its first start.
pub(crate) fn registration(name: &str, address: &str) -> v1::RegisterRequest {
    v1::RegisterRequest {
        cluster: "test".to_owned(),
        participant: name.to_owned(),
        address: address.to_owned(),
        generation: 1,
        position: 1,
        ..v1::RegisterRequest::default()
    }
}

/// The hash of a request, as the coordinator computes it.
pub(crate) fn request_hash(branches: &[(&TestParticipant, &str)]) -> unanimo_core::RequestHash {
    let branch = |(participant, operation): &(&TestParticipant, &str)| {
        (
            participant.name().clone(),
            Operation::new(operation.as_bytes().to_vec()),
        )
    };
    let limits = unanimo_core::Limits::default();
    unanimo_core::Request::new(branches.iter().map(branch), limits)
        .unwrap()
        .hash()
}

pub(crate) fn no(reason: &str) -> Vote {
    Vote::No {
        reason: reason.into(),
    }
}

pub(crate) fn participant(name: &str) -> ParticipantId {
    ParticipantId::new(name).unwrap()
}
