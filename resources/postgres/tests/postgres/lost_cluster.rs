//! A cluster that replaces a lost one relies on committed members to repeat their Yes, whatever their operations would answer by then.

use unanimo_client::{Decision, Operation};
use unanimo_coordinator::Operator;

use crate::cluster::Shop;
use crate::processes::Process;
use crate::support::{Script, TIMEOUT, World};

const MEMBERS: [&str; 2] = ["lost_writer", "lost_reader"];

/// The statements of both members. If repeated, the writer's fails, fails when it is prepared, or changes nothing while the reader's fails.
const REQUESTS: [[&str; 2]; 3] = [
    ["insert into seats values (1, 'a')", "select 1"],
    ["insert into rooms values (1)", "select 1"],
    [
        "insert into seats values (2, 'a') on conflict do nothing",
        "select 1 / (1 - count(*)) from seats where seat = 2",
    ],
];

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_after_the_loss_of_the_cluster_finds_the_commit() {
    let (world, lost) = (World::new("lost_cluster").await, Shop::start().await);
    let rooms = "create table rooms (room int unique initially deferred)";
    world.client.batch_execute(rooms).await.unwrap();
    let transactions = REQUESTS.map(|_| lost.client().new_transaction());
    let submit_all = async |shop: &Shop| {
        let writer = Process::start(&world.url, shop.without_folder(MEMBERS[0], 1)).await;
        let reader = Process::start(&world.url, shop.without_folder(MEMBERS[1], 2)).await;
        let mut decisions = Vec::new();
        for (transaction, statements) in transactions.into_iter().zip(REQUESTS) {
            let operations = statements.map(|statement| Operation::new(Script::new(&[statement]).bytes()));
            let members = MEMBERS.into_iter().map(|name| name.parse().unwrap());
            let branches = members.zip(operations).collect();
            decisions.push(
                shop.client()
                    .submit(transaction, branches, TIMEOUT)
                    .await
                    .unwrap(),
            );
        }
        world.wait_until("select count(*) = 2 from seats, rooms").await;
        writer.kill();
        reader.kill();
        decisions
    };
    assert_eq!(submit_all(&lost).await, vec![Decision::Commit; 3]);

    let replacement = Shop::start().await;
    // The cluster has formed once it has registered a participant.
    let options = replacement.without_folder("lost_bystander", 3);
    let operator = Operator::of(&options.coordinators[0]).unwrap();
    let identity =
        "select distinct cluster_identity from unanimo_participants where length(cluster_identity) = 32";
    let identity: String = world.client.query_one(identity, &[]).await.unwrap().get(0);
    Process::start(&world.url, options).await.kill();
    operator.accept_participants(identity).await.unwrap();
    // Makes `Process::start` wait for the registration at the new cluster.
    let unconfirm = "update unanimo_participants set is_confirmed = false";
    world.client.batch_execute(unconfirm).await.unwrap();
    assert_eq!(submit_all(&replacement).await, vec![Decision::Commit; 3]);
}
