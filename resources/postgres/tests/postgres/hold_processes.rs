//! Holds survive the death of the service's processes, and an outage of the coordinator.

use std::sync::mpsc;

use tokio::sync::oneshot;
use unanimo_client::Decision;
use unanimo_participant::ParticipantOptions;
use unanimo_postgres::{Holds, Postgres, PostgresOptions, Vote};

use crate::cluster::Shop;
use crate::processes::{Process, submit_bytes, wait_for_lock};
use crate::reservations::take_lamp;
use crate::suite::holds::{HOUR, id, order};
use crate::support::{Plans, Script, TIMEOUT, World, run};

async fn connect(url: &str, participant: &ParticipantOptions) -> Postgres {
    let mut options = PostgresOptions::new(url, participant);
    (options.lock_timeout, options.operation_timeout) = (TIMEOUT, TIMEOUT);
    Postgres::connect_with(options).await.unwrap()
}

/// Opens a participant's holds, as another process of the service would.
async fn open_holds(url: &str, participant: &ParticipantOptions) -> Holds<Plans> {
    let manager = connect(url, participant).await.reservation(Plans);
    manager.holds().await.unwrap()
}

/// Waits until a transaction has promised the only hold.
async fn wait_for_promise(world: &World) {
    world
        .wait_until("select exists (select from unanimo_holds where transaction is not null)")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_and_its_promise_outlive_their_processes() {
    let (world, shop) = (World::with_one_lamp("held_alone").await, Shop::start().await);
    let options = || shop.without_folder("held_alone", 1);
    let other = Process::start(&world.url, shop.without_folder("other", 2)).await;
    let cart = id("cart");
    let first = Process::start_reserving(&world.url, options()).await;
    let (url, own, hold) = (world.url.clone(), options(), cart.clone());
    let holding = first.run(async move { open_holds(&url, &own).await.hold(&hold, take_lamp(), HOUR).await });
    assert_eq!(holding.await.unwrap(), Vote::Yes);
    first.kill();

    let second = Process::start_reserving(&world.url, options()).await;
    // This lock delays the other participant's vote until after the process is killed.
    let lock = "select pg_advisory_lock(76)";
    world.client.batch_execute(lock).await.unwrap();
    let slow = Script::new(&["insert into seats values (1, 'a')", &wait_for_lock(76)]).bytes();
    let submitted = submit_bytes(&shop, [("held_alone", order(&cart)), ("other", slow)]);
    wait_for_promise(&world).await;
    second.kill();
    world.expire_holds().await;
    let next = open_holds(&world.url, &options()).await;
    let refused = next.hold(&id("other"), take_lamp(), HOUR).await.unwrap();
    assert!(matches!(refused, Vote::No { .. }), "{refused:?}");

    let third = Process::start_reserving(&world.url, options()).await;
    let unlock = "select pg_advisory_unlock(76)";
    world.client.batch_execute(unlock).await.unwrap();
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    world.wait_until("select count(*) = 1 from sold").await;
    assert_eq!(world.lamps().await, (0, 1));
    assert_eq!(third.participant.statistics().violations, 0);
    third.kill();
    other.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promised_hold_survives_a_coordinator_outage() {
    let world = World::with_one_lamp("held_long").await;
    let coordinator = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let shop = {
        let _tasks_run_there = coordinator.enter();
        Shop::start().await
    };
    let goods = shop.options("held_long", 1);
    let manager = connect(&world.url, &goods).await.reservation(Plans);
    let holds = manager.holds().await.unwrap();
    shop.serve(goods, manager).await;
    let slow = shop.options("slow", 2);
    let postgres = connect(&world.url, &slow).await;
    shop.serve(slow, postgres.operation(run)).await;

    let cart = id("cart");
    assert_eq!(holds.hold(&cart, take_lamp(), HOUR).await.unwrap(), Vote::Yes);
    let lock = "select pg_advisory_lock(77)";
    world.client.batch_execute(lock).await.unwrap();
    let waits = Script::new(&["insert into seats values (1, 'a')", &wait_for_lock(77)]).bytes();
    let submitted = submit_bytes(&shop, [("held_long", order(&cart)), ("slow", waits)]);
    wait_for_promise(&world).await;

    // Blocks the coordinator's only thread, as if its process were suspended.
    let (resume, resumed) = mpsc::channel::<()>();
    let (stop, stopped) = oneshot::channel();
    coordinator.spawn(async move {
        let _ = stop.send(());
        let _ = resumed.recv();
    });
    stopped.await.unwrap();
    let unlock = "select pg_advisory_unlock(77)";
    world.client.batch_execute(unlock).await.unwrap();
    world.expire_holds().await;
    let refused = holds.hold(&id("other"), take_lamp(), HOUR).await.unwrap();
    assert!(matches!(refused, Vote::No { .. }), "{refused:?}");
    assert!(!holds.release(&cart).await.unwrap());
    assert_eq!(world.lamps().await, (0, 0));

    drop(resume);
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    world.wait_until("select count(*) = 1 from sold").await;
    assert_eq!(world.lamps().await, (0, 1));
    coordinator.shutdown_background();
}
