//! A participant that uses Python's `grpcio` with default options. Such a server closes a connection that is
//! pinged too often.
//!
//! The first run installs `grpcio` into the target folder. The test idles for some seconds, long enough for
//! the server to close a connection that is pinged each second. To idle longer: `UNANIMO_IDLE_SECONDS=60
//! cargo test -p unanimo-coordinator --test coordinator grpcio`.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tokio::time::Instant;
use unanimo_core::Decision;
use unanimo_harness::{Proxy, eventually, python_with};
use unanimo_proto::v1::participant_status::Health;
use unanimo_proto::{Outcome, v1};

use crate::cluster::{TestCluster, new_transaction, registration, retry_if_slow, until_known};

const PACKAGES: [&str; 2] = ["grpcio==1.86.1", "grpcio-tools==1.86.1"];

/// The participant's process, killed on drop.
struct PythonParticipant {
    process: Child,
    port: u16,
}

impl PythonParticipant {
    fn start() -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/coordinator/grpcio_participant.py");
        let python = python_with(&PACKAGES, Path::new(env!("CARGO_TARGET_TMPDIR"))).unwrap();
        let mut process = Command::new(python)
            .arg(script)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        let port = line.trim().parse().unwrap();
        Self { process, port }
    }
}

impl Drop for PythonParticipant {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Commits a transaction, and returns how long that took.
async fn commit(cluster: &TestCluster) -> Duration {
    let request = v1::SubmitRequest {
        cluster: "test".to_owned(),
        transaction: new_transaction().to_string(),
        branches: vec![v1::Branch {
            participant: "python".to_owned(),
            operation: vec![1].into(),
        }],
        voting_timeout_ms: 60_000,
        idempotency_key: String::new(),
        ..Default::default()
    };
    let mut client = cluster.coordinator(0).await;
    let begun = Instant::now();
    let reply = until_known(async || client.submit(request.clone()).await).await;
    let outcome = Outcome::try_from(reply.unwrap().into_inner().outcome).unwrap().0;
    assert_eq!(outcome, Decision::Commit);
    begun.elapsed()
}

/// Waits until the participant has this health, with an error that contains this text.
async fn until_health(cluster: &TestCluster, health: Health, error: &str) {
    eventually(&format!("{health:?}: {error}"), async || {
        let participant = cluster.poll_status(0).await?.participants.into_iter().next()?;
        (participant.health() == health && participant.last_error.contains(error)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpcio_participant_stays_connected_while_idle_and_a_dead_connection_is_noticed() {
    let idle = std::env::var("UNANIMO_IDLE_SECONDS").map_or(8, |seconds| seconds.parse().unwrap());
    let service = tokio::task::spawn_blocking(PythonParticipant::start)
        .await
        .unwrap();
    let network = Proxy::start(&format!("127.0.0.1:{}", service.port)).await;
    let cluster = TestCluster::start(1).await;
    let register = v1::RegisterRequest {
        position: 0,
        ..registration("python", network.address())
    };
    let mut client = cluster.coordinator(0).await;
    let registered = until_known(async || client.register(register.clone()).await);
    registered.await.unwrap();
    // Retried, because the coordinator also replaces the connection to a participant that replies slowly.
    eventually("an idle time that the connection survives", async || {
        commit(&cluster).await;
        let connections = network.connections();
        // The idle time under test, not a wait for a condition.
        tokio::time::sleep(Duration::from_secs(idle)).await;
        commit(&cluster).await;
        (network.connections() == connections).then_some(())
    })
    .await;

    // Simulates a firewall that drops idle connections silently. The next call must detect that soon.
    retry_if_slow(Duration::from_secs(4), async || {
        network.silence();
        (commit(&cluster).await, ())
    })
    .await;

    // New connections are silent, too.
    network.set_silent(true);
    let committed = commit(&cluster);
    let repaired = async {
        until_health(&cluster, Health::Unavailable, "connection dead").await;
        network.set_silent(false);
    };
    tokio::join!(committed, repaired);
    until_health(&cluster, Health::Answering, "").await;
}
