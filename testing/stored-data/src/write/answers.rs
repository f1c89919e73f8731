//! Writes results, a refusal, attempts, and escrow's pending amounts.

use tokio::task::JoinHandle;
use unanimo_client::{Client, Outcome, Transaction};

use crate::facts::Facts;
use crate::service::answers::{TRANSFERS, failed, overdraft, retried, transfer};
use crate::service::participants::Cluster;

/// The tables as `docs/guides/escrow.md` shows them.
const TABLES: &str = "create table accounts (
    name varchar(64) primary key,
    cents bigint not null,
    pending_debits bigint not null default 0,
    pending_credits bigint not null default 0
);
create table entries (transaction_id varchar(36) not null, name varchar(64) not null, cents bigint not null);";

pub(super) async fn create_tables(cluster: &Cluster) {
    for server in cluster.servers() {
        server.query(TABLES).await;
        server
            .query("insert into accounts (name, cents) values ('ann', 10000), ('bob', 0)")
            .await;
    }
}

/// Writes the aborts, and starts the transfers that wait for the gate, in the order of their stages.
pub(super) async fn start(client: &Client, facts: &mut Facts) -> Vec<JoinHandle<(String, String)>> {
    let refusal = overdraft(client).run().await.unwrap();
    assert!(matches!(refusal, Outcome::Refused(_)), "{refusal:?}");
    facts
        .transactions
        .insert("overdraft".to_owned(), refusal.transaction().to_string());
    facts
        .transactions
        .insert("flaky-failed".to_owned(), fail(failed(client)).await);
    facts.first_attempt = fail(retried(client)).await;
    let waiting = TRANSFERS.into_iter().filter(|(.., stage)| *stage > 0);
    waiting
        .map(|one| tokio::spawn(commit(one.0, transfer(client, one))))
        .collect()
}

async fn fail(transaction: Transaction) -> String {
    let outcome = transaction.run().await.unwrap();
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    outcome.transaction().to_string()
}

/// Returns the key and the transaction's id.
pub(super) async fn commit(key: &str, transaction: Transaction) -> (String, String) {
    let outcome = transaction.run().await.unwrap();
    assert!(matches!(outcome, Outcome::Committed(_)), "{key}: {outcome:?}");
    (key.to_owned(), outcome.transaction().to_string())
}
