//! Holds: reservations that customers make before they order. A hold lasts until it expires, or until the
//! decision of the transaction that takes it over.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use unanimo_core::{HoldId, Operation, Vote};
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _, Settlement};

use super::support::{HANG, TIMEOUT, World, commit, no, plan, transaction, yes};
use crate::dialect::{Holds, NOW, RESERVATIONS, SHORT_SLEEP, is_check_violation, numbers};

const ITEMS: usize = 7;
const IN_STOCK: usize = 4;
const CUSTOMERS: usize = 32;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);

pub(crate) fn id(name: &str) -> HoldId {
    HoldId::new(name).unwrap()
}

/// The operation of an order that takes over a hold.
pub(crate) fn order(hold: &HoldId) -> Bytes {
    Operation::of_holds([hold]).to_shared()
}

pub(crate) fn take(item: &str) -> Bytes {
    let change = |by| format!("update stock set free = free {by} 1 where item = '{item}'");
    let sell = format!("insert into sold values ('{item}')");
    plan([&[&change("-")], &[&sell], &[&change("+")]])
}

/// Takes a hold on an item, and retries while the service is busy. False if the item is sold out.
pub(crate) async fn try_hold(holds: &Holds, hold: &HoldId, item: &str, time: Duration) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match holds.hold(hold, take(item), time).await {
            Ok(Vote::Yes) => return true,
            Ok(Vote::No { reason }) if !reason.starts_with("busy:") => {
                assert!(is_check_violation(&reason), "{reason}");
                return false;
            }
            other => assert!(Instant::now() < deadline, "{other:?}"),
        }
    }
}

impl World {
    /// A world with one lamp.
    pub(crate) async fn with_one_lamp(name: &str) -> Self {
        let world = Self::new(name).await;
        world.run("update stock set free = 1 where item = 'lamp'").await;
        world
    }

    pub(crate) async fn expire_holds(&self) {
        self.run(&format!("update unanimo_holds set expires = {NOW}"))
            .await;
    }
}

#[tokio::test]
async fn a_promised_hold_does_not_expire_before_the_decision() {
    let world = World::with_one_lamp("promised_holds").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let [cart, other] = ["cart", "other"].map(id);
    let promise = async |number| {
        assert_eq!(holds.hold(&cart, take("lamp"), HOUR).await.unwrap(), Vote::Yes);
        let redo = yes(&manager, number, order(&cart)).await;
        let reason = no(&manager, 9, order(&cart)).await;
        assert!(reason.starts_with("busy:"), "{reason}");
        // The transaction stays in doubt while its hold expires.
        world.expire_holds().await;
        let refused = holds.hold(&other, take("lamp"), HOUR).await.unwrap();
        assert!(matches!(refused, Vote::No { .. }), "{refused:?}");
        assert!(!holds.release(&cart).await.unwrap());
        assert_eq!(world.lamps().await, (0, 0));
        redo
    };

    promise(1).await;
    manager.abort(transaction(1), None).await.unwrap();
    // The abort returns the hold to its customer. The hold has expired, so the lamp is free.
    assert_eq!(holds.hold(&other, take("lamp"), HOUR).await.unwrap(), Vote::Yes);
    assert!(holds.release(&other).await.unwrap());

    let redo = promise(2).await;
    // The decision arrives after a crash of the service, and is redelivered.
    let next = world.reserving().await;
    for _ in 0..2 {
        commit(&next, 2, redo.clone()).await;
        assert_eq!(world.lamps().await, (0, 1));
    }
    world.wait_until("select count(*) = 0 from unanimo_holds").await;
}

#[tokio::test]
async fn hold_and_release_are_idempotent() {
    let world = World::new("repeated_holds").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let [lamp, sofa] = ["cart.lamp", "cart.sofa"].map(id);
    for _ in 0..2 {
        assert_eq!(holds.hold(&lamp, take("lamp"), HOUR).await.unwrap(), Vote::Yes);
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
    for statement in ["rollback", "commit"] {
        match holds
            .hold(&sofa, plan([&[statement], &[], &[]]), Duration::ZERO)
            .await
            .unwrap()
        {
            Vote::No { reason } => assert!(reason.contains("its SQL transaction"), "{reason}"),
            other => panic!("{other:?}"),
        }
    }

    // One order takes over all holds of a customer.
    assert!(try_hold(&holds, &lamp, "lamp", HOUR).await && try_hold(&holds, &sofa, "sofa", HOUR).await);
    let both = || Operation::of_holds([&lamp, &sofa]).to_shared();
    let redo = yes(&manager, 1, both()).await;
    commit(&manager, 1, redo).await;
    world
        .wait_until("select count(*) = 2 and min(free) = 19 from sold, stock where stock.item = 'lamp'")
        .await;

    assert!(try_hold(&holds, &lamp, "lamp", HOUR).await);
    let reason = no(&manager, 2, both()).await;
    assert!(reason.contains("the hold cart.sofa has expired"), "{reason}");
    let redo = yes(&manager, 3, order(&lamp)).await;
    world.run("delete from unanimo_holds").await;
    let error = manager.commit(transaction(3), redo).await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }));
    assert!(error.to_string().starts_with("a promise is lost"), "{error}");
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
        world.run(&format!("delete from {RESERVATIONS}")).await;
        manager.settle(transaction(number), settlement).await.unwrap();
    }
    world.wait_until("select count(*) = 0 from unanimo_holds").await;
    assert_eq!(world.lamps().await, (0, 0));
}

#[tokio::test]
async fn an_expired_hold_makes_room_for_the_next_customer() {
    let world = World::with_one_lamp("expired_holds").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let [first, second] = ["cart-1", "cart-2"].map(id);
    assert_eq!(holds.hold(&first, take("lamp"), HOUR).await.unwrap(), Vote::Yes);
    let refused = holds.hold(&second, take("lamp"), HOUR).await.unwrap();
    assert!(matches!(&refused, Vote::No { reason } if is_check_violation(reason)));
    world.expire_holds().await;
    assert_eq!(holds.hold(&second, take("lamp"), HOUR).await.unwrap(), Vote::Yes);
    let reason = no(&manager, 1, order(&first)).await;
    assert!(reason.contains("has expired"), "{reason}");
    // Sold out: the second customer holds the lamp.
    no(&manager, 2, take("lamp")).await;
    world.expire_holds().await;
    let redo = yes(&manager, 3, take("lamp")).await;
    commit(&manager, 3, redo).await;
    assert_eq!(world.lamps().await, (0, 1));
}

#[tokio::test]
async fn expired_holds_are_released_by_the_sweep() {
    let world = World::with_one_lamp("swept_holds").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let holds = world.reserving_with(options).await.holds().await.unwrap();
    let held = holds.hold(&id("cart"), take("lamp"), Duration::ZERO).await;
    assert_eq!(held.unwrap(), Vote::Yes);
    world
        .wait_until("select free = 1 from stock where item = 'lamp'")
        .await;
}

/// The holds that cannot be released are the oldest, so each sweep for expired holds finds them first.
#[tokio::test]
async fn a_stuck_hold_does_not_block_other_releases() {
    let world = World::with_one_lamp("hanging_holds").await;
    // An earlier run makes the holds, because a stall would exceed the short timeout.
    let earlier = world.reserving().await.holds().await.unwrap();
    let hangs = plan([&[], &[], &[HANG]]);
    let hanging = (1..=5).map(|number| (format!("hangs-{number}"), hangs.clone()));
    for (hold, operation) in hanging.chain([("expired".to_owned(), take("lamp"))]) {
        let held = earlier.hold(&id(&hold), operation, HOUR).await;
        assert_eq!(held.unwrap(), Vote::Yes);
    }
    let mut options = world.options();
    // This is also the timeout of a sweep for expired holds.
    options.operation_timeout = Duration::from_secs(1);
    options.sweep_pause = Duration::from_millis(10);
    drop(earlier);
    let holds = world.reserving_with(options).await.holds().await.unwrap();
    world
        .run("update unanimo_holds set expires = expires - interval '2' hour")
        .await;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match holds.hold(&id("next"), take("lamp"), HOUR).await {
            Ok(Vote::Yes) => break,
            other => assert!(
                Instant::now() < deadline,
                "the expired lamp is still held: {other:?}"
            ),
        }
    }
}

#[tokio::test]
async fn refusals_are_retryable_while_an_expired_hold_is_stuck() {
    let world = World::with_one_lamp("stuck_hold").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let taking = "update stock set free = free - 1 where item = 'lamp'";
    let stuck = plan([&[taking], &[], &["select nothing"]]);
    let held = holds.hold(&id("stuck"), stuck, Duration::ZERO).await;
    assert_eq!(held.unwrap(), Vote::Yes);
    let refused = holds.hold(&id("next"), take("lamp"), HOUR).await.unwrap();
    assert!(
        matches!(&refused, Vote::No { reason } if reason.starts_with("busy:")),
        "{refused:?}"
    );
    let reason = no(&manager, 1, take("lamp")).await;
    assert!(reason.starts_with("busy:"), "{reason}");
    let reason = no(&manager, 2, order(&id("next"))).await;
    assert!(!reason.starts_with("busy:"), "{reason}");
}

/// The expired holds of earlier customers occupy the whole stock, and have to be released first.
#[tokio::test]
async fn concurrent_customers_get_exactly_one_hold_for_each_item_in_stock() {
    let world = World::new("hot_holds").await;
    world
        .run(&format!(
            "insert into stock select seq, {IN_STOCK} from {}",
            numbers(ITEMS)
        ))
        .await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let get = async |customer: String, number: usize, time| {
        let item = (number % ITEMS + 1).to_string();
        try_hold(&holds, &id(&customer), &item, time).await
    };
    let earlier =
        (0..ITEMS * IN_STOCK).map(|number| get(format!("earlier-{number}"), number, Duration::ZERO));
    assert!(join_all(earlier).await.into_iter().all(|got| got));
    let customers = (0..CUSTOMERS).map(|number| get(format!("customer-{number}"), number, HOUR));
    let got = join_all(customers).await;
    let mut sold = [0; ITEMS];
    let orders = (0..CUSTOMERS).filter(|number| got[*number]);
    for number in orders.clone() {
        sold[number % ITEMS] += 1;
    }
    assert_eq!(sold, [IN_STOCK; ITEMS]);
    let place = async |number: usize| {
        let hold = id(&format!("customer-{number}"));
        let redo = yes(&manager, number as u64, order(&hold)).await;
        commit(&manager, number as u64, redo).await;
    };
    join_all(orders.map(place)).await;
    let all = format!(
        "select (select count(*) from sold) = {} and not exists (select 1 from unanimo_holds) \
         and (select max(free) from stock where item not in ('lamp', 'sofa')) = 0",
        ITEMS * IN_STOCK
    );
    world.wait_until(&all).await;
}

#[tokio::test]
async fn a_page_of_promised_holds_does_not_hide_an_expired_one() {
    let world = World::with_one_lamp("promised_page").await;
    let holds = world.reserving().await.holds().await.unwrap();
    holds
        .hold(&id("cart-1"), take("lamp"), Duration::ZERO)
        .await
        .unwrap();
    let add_promised = format!(
        "insert into unanimo_holds select participant, seq, '', expires - interval '1' hour, '{}' from unanimo_holds, {}",
        transaction(1),
        numbers(10_000)
    );
    world.run(&add_promised).await;
    world
        .wait_until("select count(*) = 10001 from unanimo_holds")
        .await;
    assert_eq!(
        holds.hold(&id("cart-2"), take("lamp"), HOUR).await.unwrap(),
        Vote::Yes
    );
}

#[tokio::test]
async fn an_expired_hold_is_released_ahead_of_waiting_customers() {
    let world = World::with_one_lamp("queued_customers").await;
    let mut options = world.options();
    options.connections = 1;
    let manager = world.reserving_with(options).await;
    let holds = manager.holds().await.unwrap();
    let held = holds.hold(&id("expired"), take("lamp"), Duration::ZERO).await;
    assert_eq!(held.unwrap(), Vote::Yes);
    let slow = plan([&[SHORT_SLEEP], &[], &[]]);
    let browse = async |number| {
        holds
            .hold(&id(&format!("cart-{number}")), slow.clone(), HOUR)
            .await
    };
    tokio::select! {
        biased;
        _ = join_all((0..400).map(browse)) => panic!("the release waited for all customers"),
        _ = yes(&manager, 1, take("lamp")) => {}
    }
}
