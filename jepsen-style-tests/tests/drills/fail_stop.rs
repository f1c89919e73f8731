//! Fail stop (R10) at a participant: when its disk fails, a bank stops voting and exits. After a restart, its
//! prepared and committed transactions are intact.

use std::time::Duration;

use bank_transfer::cluster::{BankCluster, Role, Setup};
use reference_bank::transfer::branches;
use reference_bank::wire::bank_client::BankClient;
use reference_bank::{AccountId, BankName, Cents, wire};
use unanimo_client::{Client, Decision, TransactionId};
use unanimo_harness::{FailingCalls, eventually};

use crate::PROGRAM;

const TIMEOUT: Duration = Duration::from_secs(60);
const FAILING: Role = Role::bank(BankName::South);
const OPENING_CENTS: u64 = 100_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_bank_exits_after_a_failed_sync_and_recovers() {
    a_bank_exits_and_recovers("fdatasync").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bank_exits_after_a_failed_write_and_recovers() {
    a_bank_exits_and_recovers("pwrite64").await;
}

async fn a_bank_exits_and_recovers(call: &str) {
    let folder = tempfile::tempdir().unwrap();

    let mut cluster = BankCluster::start(folder.path(), Setup::new(PROGRAM)).unwrap();
    open_accounts(BankName::ALL.map(|name| cluster.address_of(Role::bank(name)))).await;
    let client = cluster.client().unwrap();
    let before = transfers(&client, 5).await;
    assert!(
        before.iter().all(|(_, decision)| decision.is_commit()),
        "{before:?}"
    );

    let failing = FailingCalls::of(cluster.id(FAILING).unwrap(), call, folder.path().join("strace"));
    let (ended, during) = tokio::join!(
        eventually("the bank's exit", async || cluster.check().err()),
        transfers(&client, 20),
    );
    assert_eq!(
        ended.to_string(),
        format!("{FAILING} exited on its own: exit status: 1")
    );
    let log = cluster.log_tails();
    // Either the participant's journal or the bank's accounts may fail first.
    for expected in ["the participant stopped: its", "failed", "Input/output error"] {
        assert!(log.contains(expected), "{expected}: {log}");
    }
    // A failed write or sync must not be retried: the kernel may have dropped the dirty pages, and would then
    // report success.
    let mut failed = failing.failed_files();
    failed.retain(|file| file.contains("/journal/"));
    let calls = failed.len();
    failed.sort_unstable();
    failed.dedup();
    assert_eq!(failed.len(), calls, "a failed call was retried: {failed:?}");
    // A participant that is down does not vote, so none of these committed.
    assert!(
        during.iter().all(|(_, decision)| !decision.is_commit()),
        "{during:?}"
    );

    cluster.kill(FAILING).unwrap();
    cluster.start_process(FAILING).unwrap();
    let after = eventually("a commit", async || {
        let after = transfers(&client, 1).await;
        after[0].1.is_commit().then_some(after)
    })
    .await;
    let committed = (before.len() + after.len()) as u64;
    for (role, balance) in [
        (Role::bank(BankName::North), OPENING_CENTS - committed),
        (FAILING, OPENING_CENTS + committed),
    ] {
        eventually("exactly the committed transfers are applied", async || {
            let totals = bank(cluster.address_of(role))
                .await
                .get_totals(wire::GetTotalsRequest {})
                .await
                .unwrap()
                .into_inner();
            (totals.balance_cents == balance && totals.ledger_entries == committed).then_some(())
        })
        .await;
    }
}

/// Concurrent transfers of a cent from the north to the south, with their outcomes.
pub(crate) async fn transfers(client: &Client, count: usize) -> Vec<(TransactionId, Decision)> {
    let transfer = || async {
        let transaction = client.new_transaction();
        let [from, to] = BankName::ALL.map(|bank| AccountId::new(bank, 1));
        let branches = branches(from, to, Cents::new(1).unwrap());
        // The cluster refuses transfers until the banks have registered. Retries keep the id.
        let received = eventually("an outcome", async || {
            client.submit(transaction, branches.clone(), TIMEOUT).await.ok()
        });
        (transaction, received.await)
    };
    futures::future::join_all((0..count).map(|_| transfer())).await
}

/// Opens one account at each bank.
pub(crate) async fn open_accounts(banks: [&str; 2]) {
    for (name, address) in BankName::ALL.into_iter().zip(banks) {
        let accounts = vec![wire::Account {
            account: AccountId::new(name, 1).to_string(),
            balance_cents: OPENING_CENTS,
        }];
        let mut bank = bank(address).await;
        bank.load_accounts(wire::LoadAccountsRequest { accounts })
            .await
            .unwrap();
    }
}

async fn bank(address: &str) -> BankClient<tonic::transport::Channel> {
    let address = format!("http://{address}");
    eventually("a connection", async || {
        BankClient::connect(address.clone()).await.ok()
    })
    .await
}
