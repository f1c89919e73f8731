//! Data of earlier format versions opens without loss. `tests/formats/N.tar.gz` holds the folders of a
//! coordinator and two banks in format N, all killed under load.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bank_transfer::CLUSTER;
use bank_transfer::banks::process;
use bank_transfer::banks::process::BankArguments;
use reference_bank::transfer::branches;
use reference_bank::wire::bank_client::BankClient;
use reference_bank::wire::{GetStatisticsRequest, GetTotalsRequest};
use reference_bank::{AccountId, BankName, Cents};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use unanimo_client::{Client, Decision, IdempotencyKey};
use unanimo_coordinator::{Config, Operator};
use unanimo_harness::PortBlock;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The sum of all balances: each of the two banks has twenty accounts that opened with 1000.00.
const TOTAL_CENTS: u64 = 4_000_000;
/// The transaction id and the idempotency key of the first transfer in the archive.
const FIRST: (&str, &str) = ("01a29b82-7604-7c5d-bc5b-d8e3707fb902", "invoice 4711");

/// The bank's total balance and number of ledger entries, once no branch is in flight or in doubt.
async fn quiescent_totals(address: &str) -> (u64, u64) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        assert!(Instant::now() < deadline, "{address}: branches stay in doubt");
        sleep(Duration::from_millis(20)).await;
        let Ok(mut bank) = BankClient::connect(format!("http://{address}")).await else {
            continue;
        };
        let Ok(seen) = bank.get_statistics(GetStatisticsRequest {}).await else {
            continue;
        };
        let seen = seen.into_inner();
        assert_eq!(seen.violations, 0);
        if seen.in_flight == 0 && seen.in_doubt == 0 {
            let totals = bank.get_totals(GetTotalsRequest {}).await.unwrap().into_inner();
            return (totals.balance_cents, totals.ledger_entries);
        }
    }
}

/// Runs a node on this folder.
fn start_coordinator(address: &str, data: &Path) {
    // This is the only node of its cluster. The archived Raft log has the node's old address, which the node
    // updates.
    let text = format!(
        "cluster = \"{CLUSTER}\"\nnode = 1\nlisten = \"{address}\"\ndata = \"{}\"\n[limits]\nvoting_timeout_ms = 60000\n\
         [raft]\nlog_segment_mib = 8\n[[peers]]\nnode = 1\naddress = \"{address}\"\n",
        data.display()
    );
    let config = Config::parse(&text, Path::new("node.toml")).unwrap();
    tokio::spawn(async move {
        let ended = unanimo_coordinator::run(config, std::future::pending()).await;
        panic!("the coordinator stopped: {ended:?}");
    });
}

async fn assert_opens_without_loss(format: u32) {
    let folder = TempDir::new().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/formats/{format}.tar.gz"));
    let unpacked = Command::new("tar")
        .arg("xzf")
        .arg(archive)
        .arg("-C")
        .arg(folder.path())
        .status();
    assert!(unpacked.unwrap().success());
    let ports = PortBlock::claim().unwrap();
    let node = ports.address(0);
    start_coordinator(&node, &folder.path().join("coordinator"));
    let mut banks = Vec::new();
    for (name, index) in BankName::ALL.into_iter().zip(1..) {
        let listen = ports.address(index);
        banks.push(listen.clone());
        let config = BankArguments {
            name,
            cluster: CLUSTER.parse().unwrap(),
            listen: listen.parse().unwrap(),
            coordinators: vec![node.parse().unwrap()],
            data: folder.path().join(name.as_str()),
            certificates: None,
            postgres: None,
            mariadb: None,
            shares_journal: false,
            metrics: None,
        };
        tokio::spawn(async move {
            let ended = process::run(config, std::future::pending()).await;
            panic!("{name} stopped: {ended:?}");
        });
    }
    let totals = async || {
        let (mut cents, mut entries) = (0, 0);
        for bank in &banks {
            let (more_cents, more_entries) = quiescent_totals(bank).await;
            (cents, entries) = (cents + more_cents, entries + more_entries);
        }
        (cents, entries)
    };
    let (cents, entries) = totals().await;
    assert_eq!(cents, TOTAL_CENTS);
    let client = Client::connect(CLUSTER.parse().unwrap(), [node.as_str()]).unwrap();
    let account = |name: &str| name.parse::<AccountId>().unwrap();
    let invoice = branches(
        account("south-000000"),
        account("north-000000"),
        Cents::new(100).unwrap(),
    );
    let key = IdempotencyKey::new(FIRST.1).unwrap();
    let pay = async |key| {
        client
            .submit_with_key(key, invoice.clone(), TIMEOUT)
            .await
            .unwrap()
    };
    // A retry of the committed transfer is deduplicated, both before and after the upgrade of the cluster's
    // format level.
    for _ in 0..2 {
        let (transaction, decision) = pay(&key).await;
        assert_eq!(
            (transaction.to_string().as_str(), decision),
            (FIRST.0, Decision::Commit)
        );
        assert_eq!(totals().await, (TOTAL_CENTS, entries));
        Operator::of(&node).unwrap().finish_upgrade().await.unwrap();
    }
    let (_, decision) = pay(&IdempotencyKey::new("invoice 4712").unwrap()).await;
    assert_eq!(decision, Decision::Commit);
    let deadline = Instant::now() + TIMEOUT;
    while totals().await != (TOTAL_CENTS, entries + 2) {
        assert!(Instant::now() < deadline, "timed out waiting for a new transfer");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn format_1_opens_without_loss() {
    assert_opens_without_loss(1).await;
}
