//! Results, refusals and attempts under a key, and escrow.

use unanimo_client::{Cause, Client, Committed, Decision, KeyStatus, Outcome, Standing, Transaction};
use unanimo_harness::{PATIENCE, eventually, wait_until};
use unanimo_postgres::EscrowRefusal;

use crate::facts::Facts;
use crate::service::answers::{TRANSFERS, failed, overdraft, retried, transfer};
use crate::service::participants::{Cluster, GATE, MEMBERS};

/// The changelog's upgrade step for the service's own table.
pub(super) async fn upgrade_tables(cluster: &Cluster) {
    for server in [&cluster.postgres, &cluster.mariadb] {
        let step = "alter table accounts add check (pending_debits = 0 or cents - pending_debits >= 0)";
        server.query(step).await;
    }
}

pub(super) async fn check(cluster: &Cluster, facts: &Facts) {
    let client = cluster.client();
    let mut booked = Vec::new();
    for one @ (key, amount, _) in TRANSFERS {
        let stored = look_up(&client, key).await;
        if let Some(id) = facts.transactions.get(key) {
            assert_eq!(&stored.transaction().to_string(), id);
        }
        // Only this key is open, so that its transfer runs again.
        let is_open = key == "result-unvoted";
        assert_eq!(matches!(stored, Outcome::Failed(_)), is_open, "{key}: {stored:?}");
        let committed = commit(transfer(&client, one)).await;
        assert_eq!(committed.transaction != stored.transaction(), is_open, "{key}");
        for member in MEMBERS.into_iter().chain([GATE]) {
            let result: String = committed.result(member.name).unwrap();
            assert_eq!(result, format!("{} {key} promised", member.name));
        }
        let id = committed.transaction;
        booked.extend([format!("{id} ann -{amount}"), format!("{id} bob {amount}")]);
    }
    a_refusal_stays_final(&client, facts).await;
    attempts_continue(cluster, &client, facts).await;
    booked.sort();
    escrow_has_booked(cluster, &booked).await;
}

/// The outcome of a key's latest attempt, once that is decided.
pub(super) async fn look_up(client: &Client, key: &str) -> Outcome {
    eventually(key, async || match client.look_up(key, PATIENCE).await.unwrap() {
        KeyStatus::Decided(outcome) => Some(outcome),
        KeyStatus::Undecided(_) => None,
        KeyStatus::Unused => panic!("the key {key} is lost"),
    })
    .await
}

async fn commit(transaction: Transaction) -> Committed {
    match transaction.run().await.unwrap() {
        Outcome::Committed(committed) => committed,
        other => panic!("{other:?}"),
    }
}

/// Bob has the money by now, so a second run would commit.
async fn a_refusal_stays_final(client: &Client, facts: &Facts) {
    let outcome = overdraft(client).run().await.unwrap();
    let Outcome::Refused(refused) = outcome else {
        panic!("{outcome:?}")
    };
    assert_eq!(refused.transaction.to_string(), facts.transactions["overdraft"]);
    let reason: EscrowRefusal = refused.reason().unwrap();
    assert_eq!(reason, EscrowRefusal::BelowMinimum { key: "bob".into() });
}

async fn attempts_continue(cluster: &Cluster, client: &Client, facts: &Facts) {
    let second = commit(retried(client)).await.transaction;
    assert_eq!(second.to_string(), facts.transactions["flaky-retried"]);
    let first = client
        .outcome(facts.first_attempt.parse().unwrap(), PATIENCE)
        .await
        .unwrap();
    assert!(matches!(first, Some(Decision::Abort(_))), "{first:?}");

    let outcome = look_up(client, "flaky-failed").await;
    let Outcome::Failed(failure) = outcome else {
        panic!("{outcome:?}")
    };
    assert_eq!(
        failure.transaction.to_string(),
        facts.transactions["flaky-failed"]
    );
    assert_eq!((failure.cause, failure.standing), (Cause::Failed, Standing::Open));
    let next = commit(failed(client)).await.transaction;
    assert_eq!(commit(failed(client)).await.transaction, next);

    let effects = async || cluster.postgres.effects("gate flaky-").await;
    wait_until("the attempts' effects", async || effects().await.len() >= 2).await;
    assert_eq!(effects().await, ["failed sold", "retried sold"]);
}

/// Both escrows have exactly these entries, their balances follow from them, and nothing is pending.
async fn escrow_has_booked(cluster: &Cluster, booked: &[String]) {
    let entries = "select concat_ws(' ', transaction_id, name, cents) from entries";
    let accounts =
        "select concat_ws(' ', name, cents, pending_debits, pending_credits) from accounts order by name";
    for server in cluster.servers() {
        wait_until("the entries", async || {
            server.column(entries, 0).await.len() >= booked.len()
        })
        .await;
        let mut found = server.column(entries, 0).await;
        found.sort();
        assert_eq!(found, booked);
        assert_eq!(server.column(accounts, 0).await, ["ann 5679 0 0", "bob 4321 0 0"]);
    }
}
