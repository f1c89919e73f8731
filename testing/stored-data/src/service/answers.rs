//! Escrow on both databases, and the transactions under a key, which have results, refusals and attempts.

use serde_json::json;
use unanimo_client::{Client, Transaction};
use unanimo_harness::PATIENCE;
use unanimo_participant::Participant;
use unanimo_postgres::Escrow;

use super::participants::{Cluster, GATE, MEMBERS, connect_mariadb, connect_postgres, serve};

pub(crate) const ESCROWS: [&str; 2] = ["postgres-escrow", "mariadb-escrow"];

/// The key of each transfer, its amount, and the stage at which the gate votes. A sum of amounts shows which
/// transfers it includes.
pub(crate) const TRANSFERS: [(&str, i64, u8); 4] = [
    ("result-decided", 1, 1),
    ("result-prepared", 20, 2),
    ("result-unvoted", 300, 3),
    ("result-applied", 4000, 0),
];

pub(crate) async fn start_escrows(cluster: &Cluster) -> [Participant; 2] {
    let escrow =
        Escrow::new("accounts", "name", "cents").ledger("entries", ["transaction_id", "name", "cents"]);
    let on_postgres = async {
        let options = cluster.options(ESCROWS[0], false, 9);
        let postgres = connect_postgres(&cluster.postgres.url(), &options).await;
        serve(options, postgres.escrow(escrow.clone()).await.unwrap()).await
    };
    let on_mariadb = async {
        let options = cluster.options(ESCROWS[1], false, 10);
        let mariadb = connect_mariadb(&cluster.mariadb.url(), &options).await;
        serve(options, mariadb.escrow(escrow.clone()).await.unwrap()).await
    };
    tokio::join!(Box::pin(on_postgres), Box::pin(on_mariadb)).into()
}

/// Moves money from Ann to Bob at both escrows, and orders the key as an item from every member.
pub(crate) fn transfer(client: &Client, (key, amount, stage): (&str, i64, u8)) -> Transaction {
    let entries = json!([
        { "debit": { "key": "ann", "amount": amount } },
        { "credit": { "key": "bob", "amount": amount } },
    ]);
    let mut transfer = at_gate(client, key, stage);
    for escrow in ESCROWS {
        transfer = transfer.call(escrow, "entries", &entries);
    }
    for member in MEMBERS {
        transfer = transfer.branch(member.name, member.branch(key, 0).1);
    }
    transfer
}

/// A debit that exceeds Bob's balance until the transfers have committed.
pub(crate) fn overdraft(client: &Client) -> Transaction {
    let debit = json!({ "key": "bob", "amount": 1 });
    client
        .transaction("overdraft")
        .timeout(PATIENCE)
        .call(ESCROWS[0], "debit", debit)
}

/// Fails before stage 1.
pub(crate) fn retried(client: &Client) -> Transaction {
    at_gate(client, "flaky-retried", 1)
}

/// Fails at every stage of the writer.
pub(crate) fn failed(client: &Client) -> Transaction {
    at_gate(client, "flaky-failed", 3)
}

fn at_gate(client: &Client, key: &str, stage: u8) -> Transaction {
    let transaction = client.transaction(key).timeout(PATIENCE);
    transaction.branch(GATE.name, GATE.branch(key, stage).1)
}
