//! The explanations of `unanimo why` for services on PostgreSQL, and the lock holders that they name.

use serde_json::Value;
use unanimo_client::{Decision, Operation};
use unanimo_coordinator::ClusterOperator;
use unanimo_harness::retry_until_ok;
use unanimo_participant::{LockHolder, ParticipantId, ResourceManager as _, TransactionId};

use crate::cluster::Shop;
use crate::dialect::open;
use crate::support::{self, Script, TIMEOUT, World, patient_options, run, take_lamp, transaction, yes};

/// Waits for an explanation that satisfies the condition.
async fn wait_for_explanation(
    operator: &ClusterOperator,
    transaction: TransactionId,
    is_expected: impl Fn(&Value) -> bool,
) -> String {
    retry_until_ok("the expected explanation", async || {
        let explained = operator.why(transaction).await;
        let explanation = explained.map_or_else(|error| error.to_string(), |explained| explained.json());
        match serde_json::from_str::<Value>(&explanation).is_ok_and(|parsed| is_expected(&parsed)) {
            true => Ok(explanation),
            false => Err(explanation),
        }
    })
    .await
}

/// An operation that changes a seat.
fn change(participant: &str, seat: i32) -> (ParticipantId, Operation) {
    let update = format!("update seats set traveller = traveller || 'x' where seat = {seat}");
    let operation = Operation::new(Script::new(&[&update]).bytes());
    (participant.parse().unwrap(), operation)
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_are_traced_to_their_holders_and_a_lost_promise_is_settled() {
    let (world, shop) = (World::new("why").await, Shop::start().await);
    let seats = "insert into seats values (1, ''), (2, '')";
    world.run(seats).await;
    let mut coordinators = Vec::new();
    for (name, port) in [("why-back", 1), ("why-front", 2)] {
        let participant = shop.options(name, port);
        coordinators.clone_from(&participant.coordinators);
        let postgres = open(patient_options(&world.url, &participant)).await;
        shop.serve(participant, postgres.operation(run)).await;
    }
    let (client, operator) = (shop.client(), ClusterOperator::of(coordinators));
    let submit = |branches: Vec<(ParticipantId, Operation)>| {
        let (client, transaction) = (client.clone(), client.new_transaction());
        let submitted = async move { client.submit(transaction, branches, TIMEOUT).await.unwrap() };
        (transaction, tokio::spawn(submitted))
    };

    let by_hand = support::connect(&world.url).await;
    let lock = "begin; update seats set traveller = 'y' where seat = 1";
    by_hand.batch_execute(lock).await.unwrap();
    let (first, first_decision) = submit(vec![change("why-back", 1), change("why-front", 2)]);
    let explanation = wait_for_explanation(&operator, first, |explanation| {
        let front = &explanation["known"]["members"][1];
        explanation["cause"] == "lock_held" && front["state"] == "voted_yes"
    });
    let explanation = explanation.await;
    assert!(explanation.contains("idle in transaction"), "{explanation}");
    let (second, second_decision) = submit(vec![change("why-front", 2)]);
    let explanation = wait_for_explanation(&operator, second, |explanation| {
        explanation["cause"] == "lock_held"
    })
    .await;
    assert!(
        explanation.contains(&format!("`unanimo why {first}`")),
        "{explanation}"
    );

    let prepared = "select gid from pg_prepared_xacts where starts_with(gid, 'unanimo/shop/why-front/')";
    let prepared: String = world.client.query_one(prepared, &[]).await.unwrap().get(0);
    let roll_back = format!("rollback prepared '{prepared}'");
    world.run(&roll_back).await;
    assert_eq!(second_decision.await.unwrap(), Decision::Commit);
    by_hand.batch_execute("rollback").await.unwrap();
    assert_eq!(first_decision.await.unwrap(), Decision::Commit);
    let explanation = wait_for_explanation(&operator, first, |explanation| {
        explanation["cause"] == "branch_set_aside"
    });
    let explanation = explanation.await;
    assert!(explanation.contains("why-front cannot apply"), "{explanation}");
    let reason = "the seat is changed by hand".to_owned();
    let settled = operator.settle(first, "why-front".to_owned(), reason).await;
    settled.unwrap();
    wait_for_explanation(&operator, first, |explanation| explanation["cause"] == "ended").await;
}

#[tokio::test]
async fn a_blocked_reservation_reports_its_lock_holder() {
    let world = World::new("reserves_late").await;
    let manager = world.reserving().await;
    let lock = "begin; update stock set free = 19 where item = 'lamp'";
    world.run(lock).await;
    let looking = async {
        let holders = loop {
            let holders = manager.lock_holders(transaction(1)).await.unwrap();
            if !holders.is_empty() {
                break holders;
            }
            tokio::task::yield_now().await;
        };
        world.run("rollback").await;
        holders
    };
    let (_, holders) = tokio::join!(yes(&manager, 1, take_lamp()), looking);
    let [LockHolder::Other(session)] = &holders[..] else {
        panic!("{holders:?}");
    };
    assert!(session.contains("idle in transaction"), "{session}");
}
