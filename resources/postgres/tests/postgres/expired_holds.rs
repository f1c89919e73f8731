//! Holds that expire before their customers order.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use unanimo_postgres::Vote;

use crate::holds::{HOUR, id, order, try_hold};
use crate::reservations::take_lamp;
use crate::support::{HANG, Plan, TIMEOUT, World, commit, no, transaction, yes};

const ITEMS: usize = 7;
const IN_STOCK: usize = 4;
const CUSTOMERS: usize = 32;

#[tokio::test]
async fn an_expired_hold_makes_room_for_the_next_customer() {
    let world = World::with_one_lamp("expired_holds").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let [first, second] = ["cart-1", "cart-2"].map(id);
    assert_eq!(holds.hold(&first, take_lamp(), HOUR).await.unwrap(), Vote::Yes);
    let refused = holds.hold(&second, take_lamp(), HOUR).await.unwrap();
    assert!(matches!(&refused, Vote::No { reason } if reason.contains("23514")));
    world.expire_holds().await;
    assert_eq!(holds.hold(&second, take_lamp(), HOUR).await.unwrap(), Vote::Yes);
    let reason = no(&manager, 1, order(&first)).await;
    assert!(reason.contains("has expired"), "{reason}");
    // Sold out: the second customer holds the lamp.
    no(&manager, 2, take_lamp()).await;
    world.expire_holds().await;
    let redo = yes(&manager, 3, take_lamp()).await;
    commit(&manager, 3, redo).await;
    assert_eq!(world.lamps().await, (0, 1));
}

#[tokio::test]
async fn expired_holds_are_released_by_the_sweep() {
    let world = World::with_one_lamp("swept_holds").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let holds = world.reserving_with(options).await.holds().await.unwrap();
    let held = holds.hold(&id("cart"), take_lamp(), Duration::ZERO).await;
    assert_eq!(held.unwrap(), Vote::Yes);
    world
        .wait_until("select free = 1 from stock where item = 'lamp'")
        .await;
}

/// The holds that cannot be released are the oldest, so each sweep for expired holds finds them first.
#[tokio::test]
async fn a_stuck_hold_does_not_block_other_releases() {
    let world = World::with_one_lamp("hanging_holds").await;
    let mut options = world.options();
    // This is also the timeout of a sweep for expired holds.
    options.operation_timeout = Duration::from_secs(1);
    options.sweep_pause = Duration::from_millis(10);
    let holds = world.reserving_with(options).await.holds().await.unwrap();
    let hangs = Plan::new([&[], &[], &[HANG]]).bytes();
    let hanging = (1..=5).map(|number| (format!("hangs-{number}"), hangs.clone()));
    for (hold, operation) in hanging.chain([("expired".to_owned(), take_lamp())]) {
        let held = holds.hold(&id(&hold), operation, Duration::ZERO).await;
        assert_eq!(held.unwrap(), Vote::Yes);
    }
    let deadline = Instant::now() + TIMEOUT;
    while holds.hold(&id("next"), take_lamp(), HOUR).await.unwrap() != Vote::Yes {
        assert!(Instant::now() < deadline, "the expired lamp is still held");
    }
}

#[tokio::test]
async fn refusals_are_retryable_while_an_expired_hold_is_stuck() {
    let world = World::with_one_lamp("stuck_hold").await;
    let manager = world.reserving().await;
    let holds = manager.holds().await.unwrap();
    let take = "update stock set free = free - 1 where item = 'lamp'";
    let stuck = Plan::new([&[take], &[], &["select nothing"]]).bytes();
    let held = holds.hold(&id("stuck"), stuck, Duration::ZERO).await;
    assert_eq!(held.unwrap(), Vote::Yes);
    let refused = holds.hold(&id("next"), take_lamp(), HOUR).await.unwrap();
    assert!(
        matches!(&refused, Vote::No { reason } if reason.starts_with("busy:")),
        "{refused:?}"
    );
    let reason = no(&manager, 1, take_lamp()).await;
    assert!(reason.starts_with("busy:"), "{reason}");
    let reason = no(&manager, 2, order(&id("next"))).await;
    assert!(!reason.starts_with("busy:"), "{reason}");
}

/// The expired holds of earlier customers occupy the whole stock, and have to be released first.
#[tokio::test]
async fn concurrent_customers_get_exactly_one_hold_for_each_item_in_stock() {
    let world = World::with_stock("hot_holds").await;
    let items = format!("insert into stock select item, {IN_STOCK} from generate_series(1, {ITEMS}) item");
    world.client.batch_execute(&items).await.unwrap();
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
        "select (select count(*) from sold) = {} and not exists (select from unanimo_holds) \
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
        .hold(&id("cart-1"), take_lamp(), Duration::ZERO)
        .await
        .unwrap();
    let add_promised = format!(
        "insert into unanimo_holds select participant, n, '', expires - interval '1 hour', '{}' \
         from unanimo_holds, generate_series(1, 10000) n",
        transaction(1)
    );
    assert_eq!(world.client.execute(&add_promised, &[]).await.unwrap(), 10_000);
    assert_eq!(
        holds.hold(&id("cart-2"), take_lamp(), HOUR).await.unwrap(),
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
    let held = holds.hold(&id("expired"), take_lamp(), Duration::ZERO).await;
    assert_eq!(held.unwrap(), Vote::Yes);
    let slow = Plan::new([&["select pg_sleep(0.05)"], &[], &[]]);
    let browse = async |number| {
        holds
            .hold(&id(&format!("cart-{number}")), slow.bytes(), HOUR)
            .await
    };
    tokio::select! {
        biased;
        _ = join_all((0..400).map(browse)) => panic!("the release waited for all customers"),
        _ = yes(&manager, 1, take_lamp()) => {}
    }
}
