//! A cluster that replaces a lost one relies on committed members to repeat their Yes, even if their
//! operations would vote differently when they run again.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use unanimo_client::{Decision, Operation};
use unanimo_coordinator::Operator;

use crate::cluster::Shop;
use crate::processes::Process;
use crate::reservations::fail_before;
use crate::support::{Script, TIMEOUT, World};

/// Selects the clusters to which the participants of a database belong.
const IDENTITIES: &str =
    "select distinct cluster_identity from unanimo_participants where length(cluster_identity) = 32";

const MEMBERS: [&str; 2] = ["lost_writer", "lost_reader"];

/// The statements of both members. When repeated, the writer's statement fails immediately in the first
/// request, and at `PREPARE TRANSACTION` in the second. In the third it changes nothing, and the reader's
/// statement fails.
const REQUESTS: [[&str; 2]; 3] = [
    ["insert into seats values (1, 'a')", "select 1"],
    ["insert into rooms values (1)", "select 1"],
    [
        "insert into seats values (2, 'a') on conflict do nothing",
        "select 1 / (1 - count(*)) from seats where seat = 2",
    ],
];

/// Starts an empty cluster that accepts the participants of the lost one.
async fn start_replacement(world: &World, bystander: &str) -> Shop {
    let replacement = Shop::start().await;
    // The cluster has formed once it has registered a participant.
    let options = replacement.without_folder(bystander, 3);
    let operator = Operator::of(&options.coordinators[0]).unwrap();
    let identity: String = world.client.query_one(IDENTITIES, &[]).await.unwrap().get(0);
    Process::start(&world.url, options).await.kill();
    operator.accept_participants(identity).await.unwrap();
    replacement
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_after_the_loss_of_the_cluster_finds_the_commit() {
    let (world, lost) = (World::new("lost_cluster").await, Shop::start().await);
    let rooms = "create table rooms (room int unique initially deferred)";
    world.run(rooms).await;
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

    let replacement = start_replacement(&world, "lost_bystander").await;
    // Makes `Process::start` wait for the registration at the new cluster.
    let unconfirm = "update unanimo_participants set is_confirmed = false";
    world.run(unconfirm).await;
    assert_eq!(submit_all(&replacement).await, vec![Decision::Commit; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_that_one_process_cannot_apply_survive_the_loss_of_the_cluster() {
    // Enough orders that the new cluster sends some to each process.
    const ORDERS: usize = 12;
    const NAMES: [&str; 2] = ["stuck_writer", "stuck_reader"];
    let (world, coordinator) = (World::new("stuck_commits").await, Runtime::new().unwrap());
    let lost = coordinator.spawn(Shop::start()).await.unwrap();
    let start_members = async |shop: &Shop| {
        let mut options = shop.without_folder(NAMES[0], 1);
        options.retry_pause_max = Duration::from_millis(200);
        let writer = Process::start_reserving(&world.url, options).await;
        [
            writer,
            Process::start(&world.url, shop.without_folder(NAMES[1], 2)).await,
        ]
    };
    let confirm = [
        &fail_before("repaired", "55P03"),
        "insert into sold values ('lamp')",
    ];
    let order = Script::of_methods([
        &["update stock set free = free - 1 where item = 'lamp'"],
        &confirm,
        &[],
    ]);
    let operations = [order.bytes(), Script::new(&["select from seats"]).bytes()].map(Operation::new);
    let branches: Vec<_> = NAMES
        .map(|name| name.parse().unwrap())
        .into_iter()
        .zip(operations)
        .collect();
    let transactions = [(); ORDERS].map(|()| lost.client().new_transaction());
    let commit_all = async |shop: &Shop| {
        let client = shop.client();
        let calls = transactions.map(|transaction| client.submit(transaction, branches.clone(), TIMEOUT));
        assert_eq!(try_join_all(calls).await.unwrap(), vec![Decision::Commit; ORDERS]);
    };
    let [stuck, reader] = start_members(&lost).await;
    commit_all(&lost).await;
    let delivered = async {
        while stuck.participant.statistics().in_doubt > 0 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, delivered).await.unwrap();
    coordinator.shutdown_background();
    // The reader forgets its votes, and refuses the retries.
    reader.kill();
    world.run("drop table seats").await;

    let replacement = start_replacement(&world, "stuck_bystander").await;
    let started = start_members(&replacement).await;
    world
        .wait_until(&format!("select count(*) = 1 from ({IDENTITIES}) identities"))
        .await;
    commit_all(&replacement).await;
    world.run("create table repaired ()").await;
    // The killed reader may have left unused records, which stay until their ids are closed.
    let finished = "select not exists (select from unanimo_promises where participant = 'shop/stuck_writer')";
    world.wait_until(finished).await;
    assert_eq!(world.lamps().await, (20 - ORDERS as i64, ORDERS as i64));
    started.into_iter().chain([stuck]).for_each(Process::kill);
}
