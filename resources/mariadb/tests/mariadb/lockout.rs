//! A process that keeps some of its connections, and cannot log in again.

use mysql_async::prelude::Queryable as _;
use tokio::time::timeout;
use unanimo_client::Decision;
use unanimo_participant::{Preparation, ResourceManager as _};

use crate::cluster::Shop;
use crate::processes::{Process, submit};
use crate::reserving_processes::ReservingProcess;
use crate::support::{Script, TIMEOUT, World, abort, commit, take_lamp, transaction, yes};

const ADDRESS: &str = "127.0.0.1:1";
const PEER: &str = "127.0.0.1:2";

/// Creates a user with the name of the world, and returns its connection string.
async fn add_user(world: &World) -> String {
    let name = &world.name;
    world
        .run(&format!("create user {name}; grant all on *.* to {name}"))
        .await;
    format!("mariadb://{name}@{}", world.url.split_once('@').unwrap().1)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_transactions_of_a_locked_out_process_commit_at_another() {
    let (world, shop) = (World::new("locked_out").await, Shop::start().await);
    let locked_out = Process::start(&add_user(&world).await, shop.without_folder("locked_out", 1)).await;
    world.run("alter user locked_out account lock").await;
    let pooled = "select id from information_schema.processlist, unanimo_processes \
                  where user = 'locked_out' and id <> is_used_lock(concat('unanimo/shop/locked_out/locked_out/', session))";
    let pooled: Vec<u32> = world.rows(pooled).await;
    assert!(!pooled.is_empty());
    for id in pooled {
        // Fails if the connection has ended already.
        let _ = world.connect().await.query_drop(format!("kill {id}")).await;
    }
    let other = Process::start(&world.url, shop.without_folder("locked_out", 2)).await;
    let buy = || submit(&shop, &[("locked_out", take_lamp())]);
    // Each transaction may go to either process.
    for submitted in (0..19).map(|_| buy()).collect::<Vec<_>>() {
        let decision = timeout(TIMEOUT, submitted).await.expect("no failover");
        assert_eq!(decision.unwrap().unwrap(), Decision::Commit);
    }
    world
        .wait_until("select count(*) = 1 from unanimo_processes")
        .await;

    world.run("alter user locked_out account unlock").await;
    world
        .wait_until("select count(*) = 2 from unanimo_processes")
        .await;
    other.kill();
    assert_eq!(buy().await.unwrap().unwrap(), Decision::Commit);
    world.wait_until("select count(*) = 20 from sold").await;
    locked_out.kill();
}

#[tokio::test]
async fn heartbeats_are_suspended_only_with_a_live_peer() {
    let world = World::new("empty_pool").await;
    let mut options = world.options();
    options.url = add_user(&world).await;
    let process = ReservingProcess::start_with(options, ADDRESS).await;
    world.run("alter user empty_pool account lock").await;
    process
        .manager
        .prepare(transaction(1), take_lamp())
        .await
        .unwrap_err();
    process.send_heartbeat(ADDRESS).await;

    let peer = ReservingProcess::start(&world, PEER).await;
    // Repeats, because the peer's heartbeat is overdue after a stall.
    let suspended = async {
        loop {
            peer.send_heartbeat(PEER).await;
            if let Err(error) = process.journal.heartbeat(ADDRESS).await {
                return error.to_string();
            }
        }
    };
    let error = timeout(TIMEOUT, suspended).await.unwrap();
    assert!(error.contains("ccount is locked"), "{error}");
    world.run("alter user empty_pool account unlock").await;
    process.send_heartbeat(ADDRESS).await;
}

#[tokio::test]
async fn after_a_refused_login_an_operation_takes_a_released_connection() {
    let world = World::new("released").await;
    let mut options = world.options();
    options.url = add_user(&world).await;
    let manager = world.xa_with(options).await;
    let open = |number| manager.prepare(transaction(number), Script::new(&["do 0"]).bytes());
    open(0).await.unwrap();
    world.run("alter user released account lock").await;
    // Repeats, because a stall can delay the release beyond the wait.
    for number in (0..40).step_by(2) {
        if let (Ok(opened), ()) = tokio::join!(biased; open(number + 1), abort(&manager, number, None)) {
            return assert!(matches!(opened, Preparation::Yes { .. }), "{opened:?}");
        }
        open(number + 2).await.unwrap();
    }
    panic!("each operation failed with its login");
}

#[tokio::test]
async fn a_promise_keeps_its_connection_while_logins_fail() {
    let world = World::on_mariadb("irreplaceable").await;
    let mut options = world.options();
    (options.url, options.connections) = (add_user(&world).await, 2);
    let manager = world.xa_with(options).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    world.run("alter user irreplaceable account lock").await;
    let refused = async |number| assert!(manager.prepare(transaction(number), take_lamp()).await.is_err());
    refused(2).await;
    // The first login occupies the pool's last slot.
    tokio::join!(refused(3), refused(4));
    commit(&manager, 1, redo).await;
    commit(&manager, 5, yes(&manager, 5, take_lamp()).await).await;
    assert_eq!(world.lamps().await.0, 18);
}
