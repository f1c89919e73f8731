//! Holds: reservations that customers make before they order. A hold lasts until it expires, or until the decision of the
//! transaction that takes it over.

use std::time::Duration;

use tokio::time::Instant;
use unanimo_core::Operation;
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _, Settlement};
use unanimo_postgres::{HoldId, Holds, Vote};

use crate::driver::Driver;
use crate::reservations::take_lamp;
use crate::support::{Plan, Plans, TIMEOUT, World, commit, no, transaction, yes};

pub(crate) const HOUR: Duration = Duration::from_secs(3600);

pub(crate) fn id(name: &str) -> HoldId {
    HoldId::new(name).unwrap()
}

/// The operation of an order that takes over a hold.
pub(crate) fn order(hold: &HoldId) -> Bytes {
    Operation::of_holds([hold]).to_shared()
}

fn take(item: &str) -> Bytes {
    let change = |by| format!("update stock set free = free {by} 1 where item = '{item}'");
    let sell = format!("insert into sold values ('{item}')");
    Plan::new([&[&change("-")], &[&sell], &[&change("+")]]).bytes()
}

/// Takes a hold on an item, and retries while the service is busy. False if the item is sold out.
pub(crate) async fn try_hold(
    holds: &Holds<Plans, Driver>,
    hold: &HoldId,
    item: &str,
    time: Duration,
) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match holds.hold(hold, take(item), time).await {
            Ok(Vote::Yes) => return true,
            Ok(Vote::No { reason }) if !reason.starts_with("busy:") => {
                assert!(reason.contains("23514"), "{reason}");
                return false;
            }
            other => assert!(Instant::now() < deadline, "{other:?}"),
        }
    }
}

impl World {
    /// A world with one lamp.
    pub(crate) async fn with_one_lamp(name: &str) -> Self {
        let world = Self::with_stock(name).await;
        let one = "update stock set free = 1 where item = 'lamp'";
        world.client.batch_execute(one).await.unwrap();
        world
    }

    pub(crate) async fn expire_holds(&self) {
        let expire = "update unanimo_holds set expires = now()";
        self.client.batch_execute(expire).await.unwrap();
    }
}

#[tokio::test]
async fn a_promised_hold_does_not_expire_before_the_decision() {
    let world = World::with_one_lamp("promised_holds").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let [cart, other] = ["cart", "other"].map(id);
    let promise = async |number| {
        assert_eq!(holds.hold(&cart, take_lamp(), HOUR).await.unwrap(), Vote::Yes);
        let redo = yes(&manager, number, order(&cart)).await;
        let reason = no(&manager, 9, order(&cart)).await;
        assert!(reason.starts_with("busy:"), "{reason}");
        // The transaction stays in doubt while its hold expires.
        world.expire_holds().await;
        let refused = holds.hold(&other, take_lamp(), HOUR).await.unwrap();
        assert!(matches!(refused, Vote::No { .. }), "{refused:?}");
        assert!(!holds.release(&cart).await.unwrap());
        assert_eq!(world.lamps().await, (0, 0));
        redo
    };

    promise(1).await;
    manager.abort(transaction(1), None).await.unwrap();
    // The abort returns the hold to its customer. The hold has expired, so the lamp is free.
    assert_eq!(holds.hold(&other, take_lamp(), HOUR).await.unwrap(), Vote::Yes);
    assert!(holds.release(&other).await.unwrap());

    let redo = promise(2).await;
    // The decision arrives after a crash of the service, and is redelivered.
    let next = world.reserving().await;
    for _ in 0..2 {
        commit(&next, 2, redo.clone()).await;
        assert_eq!(world.lamps().await, (0, 1));
    }
    world
        .wait_until("select not exists (select from unanimo_holds)")
        .await;
}

#[tokio::test]
async fn hold_and_release_are_idempotent() {
    let world = World::with_stock("repeated_holds").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let [lamp, sofa] = ["cart.lamp", "cart.sofa"].map(id);
    for _ in 0..2 {
        assert_eq!(holds.hold(&lamp, take_lamp(), HOUR).await.unwrap(), Vote::Yes);
    }
    assert_eq!(world.lamps().await, (19, 0));
    let other = holds.hold(&lamp, take("sofa"), HOUR).await.unwrap();
    assert_eq!(other, Vote::no("the hold cart.lamp is for another operation"));
    let malformed = holds.hold(&sofa, "{", HOUR).await.unwrap();
    assert!(matches!(malformed, Vote::No { reason } if reason.contains("malformed operation")));
    for _ in 0..2 {
        assert!(holds.release(&lamp).await.unwrap());
        assert_eq!(world.lamps().await, (20, 0));
    }
    for statement in ["rollback", "commit", "select 1/0"] {
        let mut plan = Plan::new([&[statement], &[], &[]]);
        plan.reserve = plan.reserve.ignoring_errors();
        let refused = holds.hold(&sofa, plan.bytes(), Duration::ZERO).await.unwrap();
        assert!(matches!(refused, Vote::No { .. }), "{statement}");
    }

    // One order takes over all holds of a customer.
    assert!(try_hold(&holds, &lamp, "lamp", HOUR).await && try_hold(&holds, &sofa, "sofa", HOUR).await);
    let both = || Operation::of_holds([&lamp, &sofa]).to_shared();
    let redo = yes(&manager, 1, both()).await;
    commit(&manager, 1, redo).await;
    assert_eq!(world.lamps().await, (19, 2));

    assert!(try_hold(&holds, &lamp, "lamp", HOUR).await);
    let reason = no(&manager, 2, both()).await;
    assert!(reason.contains("the hold cart.sofa has expired"), "{reason}");
    let redo = yes(&manager, 3, order(&lamp)).await;
    let by_hand = "delete from unanimo_holds";
    world.client.batch_execute(by_hand).await.unwrap();
    let error = manager.commit(transaction(3), redo).await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }));
    assert!(error.to_string().starts_with("a promise is lost"), "{error}");
}

#[tokio::test]
async fn a_hold_of_a_participant_without_statistics_is_found_by_its_key() {
    let world = World::with_one_lamp("unanalyzed_holds").await;
    let manager = world.reserving().await;
    let _holds = manager.holds().await.unwrap();
    let others = "insert into unanimo_holds select 'test/other', md5(number::text), '', now() + interval '1 hour' \
         from generate_series(1, 10000) number; analyze unanimo_holds";
    world.client.batch_execute(others).await.unwrap();
    let explain = "explain select operation from unanimo_holds where participant = 'test/unanalyzed_holds' and hold = 'cart'";
    let rows = world.client.query(explain, &[]).await.unwrap();
    let plan: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    assert!(plan.concat().contains("unanimo_holds_pkey"), "{plan:?}");
}

#[tokio::test]
async fn settling_ends_the_promise_of_the_remaining_holds() {
    let world = World::with_one_lamp("settled_holds").await;
    let manager = world.reserving().await;
    let (holds, cart) = (manager.holds().await.unwrap(), id("cart"));
    assert!(try_hold(&holds, &cart, "lamp", HOUR).await);
    drop((holds, manager));
    // The second order gets the hold only if the abort has returned it.
    for (number, settlement) in [(1, Settlement::Abort), (2, Settlement::Commit)] {
        // A later run, which never enables holds.
        let manager = world.reserving().await;
        yes(&manager, number, order(&cart)).await;
        manager.settle(transaction(number), settlement).await.unwrap();
    }
    world.wait_until("select count(*) = 0 from unanimo_holds").await;
    assert_eq!(world.lamps().await, (0, 0));
}

#[tokio::test]
async fn settling_a_lost_reservation_ends_the_promise_of_its_holds() {
    let world = World::with_one_lamp("lost_holds").await;
    let manager = world.reserving().await;
    let (holds, cart) = (manager.holds().await.unwrap(), id("cart"));
    assert!(try_hold(&holds, &cart, "lamp", HOUR).await);
    // The second order gets the hold only if the abort has returned it.
    for (number, settlement) in [(1, Settlement::Abort), (2, Settlement::Commit)] {
        yes(&manager, number, order(&cart)).await;
        let lose = world.client.batch_execute("delete from unanimo_reservations");
        lose.await.unwrap();
        manager.settle(transaction(number), settlement).await.unwrap();
    }
    world.wait_until("select count(*) = 0 from unanimo_holds").await;
    assert_eq!(world.lamps().await, (0, 0));
}

#[tokio::test]
async fn a_renewal_does_not_reserve_again_without_the_primary_key() {
    let world = World::with_stock("holds_without_key").await;
    let (holds, cart) = (world.reserving().await.holds().await.unwrap(), id("cart"));
    assert!(try_hold(&holds, &cart, "lamp", HOUR).await);
    let drop_key = "alter table unanimo_holds drop constraint unanimo_holds_pkey";
    world.client.batch_execute(drop_key).await.unwrap();
    let vote = holds.hold(&cart, take("lamp"), HOUR).await.unwrap();
    assert!(
        matches!(&vote, Vote::No { reason } if reason.contains("42P10")),
        "{vote:?}"
    );
    assert_eq!(world.lamps().await, (19, 0));
}
