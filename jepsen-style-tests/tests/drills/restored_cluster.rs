//! All coordinators are lost under load, and restored from a backup that has none of their decisions. The
//! outcome of every retried transfer then depends on the banks' shared journals.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bank_transfer::CLUSTER;
use bank_transfer::cluster::observer::Observer;
use bank_transfer::cluster::{BankCluster, NODES, Role};
use bank_transfer::workload::generate::generate;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use reference_bank::transfer::{SubmitOutcome, SubmittedTransfer, Transfer, branches};
use reference_bank::{BankName, Cents};
use tempfile::TempDir;
use unanimo_client::{Client, Decision, TransactionId};
use unanimo_coordinator::RecoveryCommand;
use unanimo_harness::{NodeConfig, Processes, Program, coordinator_arguments};
use unanimo_proto::v1::BackupRequest;
use unanimo_transport::TcpConnector;

use crate::PROGRAM;
use crate::shared_journals::{TIMEOUT, assert_audit_passes, start};

const TRANSFERS: usize = 240;
const IN_FLIGHT: usize = 16;

type Transfers = BTreeMap<TransactionId, Transfer>;

#[tokio::test(flavor = "multi_thread")]
async fn transfers_stay_atomic_and_committed_when_the_cluster_is_restored() {
    let folder = TempDir::new().unwrap();
    let mut cluster = start(folder.path(), 2, toml::Table::new()).await;
    let observer = cluster.observer().unwrap();
    let backup = back_up(&mut cluster, &observer, folder.path()).await;
    let client = cluster.client().unwrap();
    let transfers = unrepeatable_transfers(&client);

    let leader = observer
        .coordinators
        .leader()
        .await
        .map(|status| Role::Coordinator(status.node));
    let mut load = Box::pin(submit(&client, &transfers));
    let reported: BTreeMap<_, _> = load.by_ref().take(TRANSFERS / 2).collect().await;
    let followers = (1..=NODES)
        .map(Role::Coordinator)
        .filter(|node| Some(*node) != leader);
    for node in leader.into_iter().chain(followers) {
        cluster.kill(node).unwrap();
    }
    drop(load);
    // One process of each bank has its branches in memory, and the other has only the journal.
    for process in BankName::ALL.map(Role::bank) {
        cluster.kill(process).unwrap();
        cluster.start_process(process).unwrap();
    }

    let _successor = restore(&cluster, backup, folder.path()).await;
    let retried: BTreeMap<_, _> = submit(&cluster.client().unwrap(), &transfers).collect().await;
    assert!(reported.values().any(Decision::is_commit), "{reported:?}");
    for (transaction, _) in reported.iter().filter(|(_, decision)| decision.is_commit()) {
        assert_eq!(retried[transaction], Decision::Commit, "{transaction}");
    }
    let submitted = transfers
        .into_iter()
        .map(|(transaction, transfer)| SubmittedTransfer {
            transfer,
            transaction,
            received: SubmitOutcome::Decided(retried[&transaction].clone()),
        });
    assert_audit_passes(&mut cluster, submitted.collect()).await;
}

/// Writes a backup once both banks have registered.
async fn back_up(cluster: &mut BankCluster, observer: &Observer, folder: &Path) -> PathBuf {
    let file = folder.join("backup");
    let attempt = async || {
        observer.check_registered().await?;
        let leader = observer.coordinators.leader().await.ok_or("no node leads")?;
        let mut admin = observer.coordinators.admin(leader.node);
        let download = async {
            let pieces = admin.backup(BackupRequest::default()).await?.into_inner();
            pieces.map_ok(|piece| piece.data.to_vec()).try_concat().await
        };
        std::fs::write(&file, download.await.map_err(|error| error.to_string())?).unwrap();
        Ok(())
    };
    cluster.wait_until_ready(TIMEOUT, attempt).await.unwrap();
    file
}

/// Starts the first node of a new cluster at the address of a lost node.
async fn restore(lost: &BankCluster, file: PathBuf, folder: &Path) -> Processes<Role> {
    let (node, listen) = (NODES + 1, lost.address_of(Role::Coordinator(1)));
    let (role, mut processes) = (Role::Coordinator(node), Processes::new(folder));
    let config = NodeConfig {
        cluster: CLUSTER,
        node,
        listen,
        data: &processes.data(role),
        peers: vec![(node, listen.to_owned())],
        settings: "limits = { voting_timeout_ms = 30000 }".parse().unwrap(),
    };
    let config = processes.write_config(role, config).unwrap();
    let (executable, arguments) = (PROGRAM.into(), coordinator_arguments(&config));
    let command = RecoveryCommand::Restore { file, config };
    command.run(TcpConnector::shared()).await.unwrap();
    processes.set_program(
        role,
        Program {
            executable,
            arguments,
        },
    );
    processes.start(role).unwrap();
    processes
}

/// Transfers that take more than half of a balance, so that a repeated debit fails. Some debit the same
/// account, and abort.
fn unrepeatable_transfers(client: &Client) -> Transfers {
    let transfer = |(index, generated): (usize, Transfer)| {
        // A transfer within one bank has no other member whose vote could override a wrong No.
        let [from, to] = [index, index / 2].map(|bank| ["north", "south"][bank % 2]);
        let transfer = Transfer {
            from: format!("{from}-{:06}", index / 3).parse().unwrap(),
            to: format!("{to}-{:06}", TRANSFERS + index).parse().unwrap(),
            amount: Cents::new(60_000).unwrap(),
            ..generated
        };
        (client.new_transaction(), transfer)
    };
    generate(TRANSFERS, 1)
        .into_iter()
        .enumerate()
        .map(transfer)
        .collect()
}

fn submit(client: &Client, transfers: &Transfers) -> impl Stream<Item = (TransactionId, Decision)> {
    let calls = stream::iter(transfers).map(move |(&transaction, transfer)| async move {
        let branches = branches(transfer.from, transfer.to, transfer.amount);
        (
            transaction,
            client.submit(transaction, branches, TIMEOUT).await.unwrap(),
        )
    });
    calls.buffer_unordered(IN_FLIGHT)
}
