//! Holds survive the death of the service's processes, and an outage of the coordinator.

use std::sync::mpsc;

use tokio::sync::oneshot;
use unanimo_client::Decision;
use unanimo_core::Vote;
use unanimo_participant::{Bytes, ParticipantOptions};

use super::cluster::{Process, Shop, submit_bytes};
use super::holds::{HOUR, id, order, take};
use super::support::{LOCK_SOFAS, RowLock, World, connect_reserving, patient_options, plan};
use crate::dialect::Holds;

/// An operation that waits while the sofas are locked.
fn wait_for_sofas() -> Bytes {
    plan([&[LOCK_SOFAS], &[], &[]])
}

/// Opens a participant's holds through a new resource manager, as another process would.
async fn open_holds(url: &str, participant: &ParticipantOptions) -> Holds {
    let manager = connect_reserving(patient_options(url, participant)).await;
    manager.holds().await.unwrap()
}

/// Waits until a transaction has promised the only hold.
async fn wait_for_promise(world: &World) {
    world
        .wait_until("select count(*) = 1 from unanimo_holds where transaction is not null")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_and_its_promise_outlive_their_processes() {
    let (world, shop) = (World::with_one_lamp("held_alone").await, Shop::start().await);
    let options = || shop.without_folder("held_alone", 1);
    let other = Process::start_reserving(&world.url, shop.without_folder("other", 2)).await;
    let cart = id("cart");
    let first = Process::start_reserving(&world.url, options()).await;
    let (url, own, hold) = (world.url.clone(), options(), cart.clone());
    let holding =
        first.run(async move { open_holds(&url, &own).await.hold(&hold, take("lamp"), HOUR).await });
    assert_eq!(holding.await.unwrap(), Vote::Yes);
    first.kill();

    let second = Process::start_reserving(&world.url, options()).await;
    // The lock on the sofas delays the other participant's vote until the process has been killed.
    let sofas = RowLock::take(&world, LOCK_SOFAS).await;
    let submitted = submit_bytes(&shop, [("held_alone", order(&cart)), ("other", wait_for_sofas())]);
    wait_for_promise(&world).await;
    second.kill();
    world.expire_holds().await;
    let next = open_holds(&world.url, &options()).await;
    let refused = next.hold(&id("other"), take("lamp"), HOUR).await.unwrap();
    assert!(matches!(refused, Vote::No { .. }), "{refused:?}");

    let third = Process::start_reserving(&world.url, options()).await;
    sofas.release().await;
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
        let _runtime_guard = coordinator.enter();
        Shop::start().await
    };
    let goods = shop.options("held_long", 1);
    let manager = connect_reserving(patient_options(&world.url, &goods)).await;
    let holds = manager.holds().await.unwrap();
    shop.serve(goods, manager).await;
    let slow = shop.options("slow", 2);
    let manager = connect_reserving(patient_options(&world.url, &slow)).await;
    shop.serve(slow, manager).await;

    let cart = id("cart");
    assert_eq!(holds.hold(&cart, take("lamp"), HOUR).await.unwrap(), Vote::Yes);
    let sofas = RowLock::take(&world, LOCK_SOFAS).await;
    let submitted = submit_bytes(&shop, [("held_long", order(&cart)), ("slow", wait_for_sofas())]);
    wait_for_promise(&world).await;

    // Blocks the only thread of the coordinator's runtime, as if its process were suspended.
    let (resume, resumed) = mpsc::channel::<()>();
    let (stop, stopped) = oneshot::channel();
    coordinator.spawn(async move {
        let _ = stop.send(());
        let _ = resumed.recv();
    });
    stopped.await.unwrap();
    sofas.release().await;
    world.expire_holds().await;
    let refused = holds.hold(&id("other"), take("lamp"), HOUR).await.unwrap();
    assert!(matches!(refused, Vote::No { .. }), "{refused:?}");
    assert!(!holds.release(&cart).await.unwrap());
    assert_eq!(world.lamps().await, (0, 0));

    drop(resume);
    assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
    world.wait_until("select count(*) = 1 from sold").await;
    assert_eq!(world.lamps().await, (0, 1));
    coordinator.shutdown_background();
}
