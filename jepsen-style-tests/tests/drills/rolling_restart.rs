//! All processes of both banks restart gracefully under load, one after another, as in a deployment.

use std::time::Duration;

use bank_transfer::cluster::{BankCluster, Role, Tls};
use futures::{StreamExt as _, stream};
use reference_bank::transfer::{SubmitOutcome, SubmittedTransfer, Transfer, branches};
use reference_bank::{ACCOUNTS_PER_BANK, BankName, Cents};
use tempfile::TempDir;
use tokio::time::Instant;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use unanimo_client::{AbortReason, Client, Decision};
use unanimo_core::Cause;
use unanimo_transport::{Connector as _, TcpConnector};

use crate::shared_journals::{TIMEOUT, assert_audit_passes, start};

const IN_FLIGHT: usize = 16;
/// The shortest lock timeout of the banks.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_aborts_no_transfer() {
    let folder = TempDir::new().unwrap();
    // A stalled machine must cause no election: a new leader aborts what a member has not received yet.
    let settings = toml::toml! {
        [raft]
        election_min_ms = 12000
        election_max_ms = 15000
    };
    let mut cluster = start(folder.path(), 3, settings).await;
    let banks = BankName::ALL.map(|bank| cluster.processes_of(bank)).concat();
    for process in &banks {
        until_ready(&mut cluster, *process).await;
    }
    let client = cluster.client().unwrap();
    let (restarting, restarted) = tokio::sync::oneshot::channel::<()>();
    let load = stream::iter(1..)
        .take_until(restarted)
        .map(|number| submit(&client, number));
    let deployment = async {
        for process in &banks {
            cluster.redeploy(*process, Tls::Off).await.unwrap();
            until_ready(&mut cluster, *process).await;
        }
        drop(restarting);
    };
    let (submitted, ()) = tokio::join!(load.buffer_unordered(IN_FLIGHT).collect::<Vec<_>>(), deployment);
    let is_committed =
        |one: &SubmittedTransfer| matches!(one.received, SubmitOutcome::Decided(Decision::Commit));
    assert!(submitted.iter().any(is_committed));
    for node in cluster.nodes().into_iter().map(Role::Coordinator) {
        let log = std::fs::read_to_string(cluster.log(node)).unwrap();
        let is_false_alarm = |line: &&str| line.contains("address failing") && line.contains("SHUTTING_DOWN");
        assert_eq!(log.lines().find(is_false_alarm), None);
    }
    assert_audit_passes(&mut cluster, submitted).await;
}

/// Waits for the readiness probe of a process.
async fn until_ready(cluster: &mut BankCluster, process: Role) {
    let channel = TcpConnector::default().channel(cluster.address_of(process));
    let mut health = HealthClient::new(channel.unwrap());
    let probe = async || {
        let service = "unanimo.v1.Participant".to_owned();
        match health.check(HealthCheckRequest { service }).await {
            Ok(reply) if reply.get_ref().status() == ServingStatus::Serving => Ok(()),
            other => Err(format!("{process} is not ready: {other:?}")),
        }
    };
    cluster.wait_until_ready(TIMEOUT, probe).await.unwrap();
}

/// Submits a transfer of one cent between the least recently used accounts, so it has no reason to abort.
async fn submit(client: &Client, number: u32) -> SubmittedTransfer {
    let [from, to] = ["north", "south"].map(|bank| {
        format!("{bank}-{:06}", number % ACCOUNTS_PER_BANK)
            .parse()
            .unwrap()
    });
    let (amount, transaction, begun) = (Cents::new(1).unwrap(), client.new_transaction(), Instant::now());
    let decision = client
        .submit(transaction, branches(from, to, amount), TIMEOUT)
        .await
        .unwrap();
    // A stalled machine may delay an earlier transfer's commit, and so exhaust the wait for a lock or a
    // connection.
    let is_busy = matches!(&decision, Decision::Abort(AbortReason::VotedNo { reason, .. }) if reason.cause() == Cause::Busy);
    let has_timed_out = is_busy && begun.elapsed() >= LOCK_TIMEOUT;
    assert!(decision.is_commit() || has_timed_out, "{transaction}: {decision}");
    SubmittedTransfer {
        transfer: Transfer {
            row: number.into(),
            from,
            to,
            amount,
            key: number.to_string(),
        },
        transaction,
        received: SubmitOutcome::Decided(decision),
    }
}
