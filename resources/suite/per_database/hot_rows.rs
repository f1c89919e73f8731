//! Many concurrent orders compete for a few rows, with fewer connections than orders.

use futures::future::join_all;
use unanimo_client::Decision;
use unanimo_participant::{Bytes, ParticipantOptions, ResourceManager as _};

use crate::dialect::{Options, is_check_violation, numbers};
use crate::suite::cluster::{Shop, submit_bytes};
use crate::suite::support::{
    TIMEOUT, World, commit, connect_preparing, connect_reserving, no, operation, patient_options, plan,
    take_lamp, transaction, yes,
};

const ITEMS: usize = 7;
const IN_STOCK: usize = 4;
const ORDERS: usize = 32;
const CONNECTIONS: usize = 16;

/// Has long timeouts, so that no order needs a second attempt.
fn options(world: &World, participant: &ParticipantOptions) -> Options {
    let mut options = patient_options(&world.url, participant);
    options.connections = CONNECTIONS;
    options
}

/// Submits all orders concurrently. `operations` makes those for the two participants from the statements
/// that sell an item, take it, and put it back.
async fn sell_out(world: &World, shop: &Shop, names: [&str; 2], operations: fn([&str; 3]) -> [Bytes; 2]) {
    let fill = format!(
        "delete from stock; insert into stock select seq, {IN_STOCK} from {}",
        numbers(ITEMS)
    );
    world.run(&fill).await;
    let buy = async |number: usize| {
        let item = number % ITEMS + 1;
        let sell = format!("insert into sold values ('{item}')");
        let change = |by| format!("update stock set free = free {by} 1 where item = '{item}'");
        let branches = names
            .into_iter()
            .zip(operations([&sell, &change("-"), &change("+")]));
        submit_bytes(shop, branches).await.unwrap().unwrap()
    };
    let decisions = tokio::time::timeout(TIMEOUT, join_all((0..ORDERS).map(buy))).await;
    let mut sold = [0; ITEMS];
    for (number, decision) in decisions.expect("no deadlock").into_iter().enumerate() {
        match decision {
            Decision::Commit => sold[number % ITEMS] += 1,
            // Refused by the constraint that the stock must not be negative.
            Decision::Abort(reason) => assert!(is_check_violation(&reason.to_string()), "{reason}"),
        }
    }
    assert_eq!(sold, [IN_STOCK; ITEMS]);
    let written = format!(
        "select sum(free) = 0 and (select count(*) from sold) = {} from stock",
        ITEMS * IN_STOCK
    );
    // Waits, because an answer does not outlast a stall of a service.
    world.wait_until(&written).await;
}

/// Orders that wait for a row occupy all connections. The row is released only by a decision, which also
/// needs a connection.
#[tokio::test(flavor = "multi_thread")]
async fn contended_prepared_transactions_sell_out() {
    let (world, shop) = (World::new("hot_shop").await, Shop::start().await);
    let names = ["hot-orders", "hot-stock"];
    for participant in [shop.options(names[0], 1), shop.options(names[1], 2)] {
        let manager = connect_preparing(options(&world, &participant)).await;
        shop.serve(participant, manager).await;
    }
    sell_out(&world, &shop, names, |[sell, take, _]| {
        [operation(&[sell]), operation(&[take])]
    })
    .await;
}

/// The service with the stock has a data folder in one round, and the service with the orders in the other.
#[tokio::test(flavor = "multi_thread")]
async fn contended_reservations_sell_out() {
    for (name, names) in [
        ("hot_shared", ["a-folder", "a-shared"]),
        ("hot_folder", ["b-shared", "b-folder"]),
    ] {
        let (world, shop) = (World::new(name).await, Shop::start().await);
        for (port, name) in (1..).zip(names) {
            let mut participant = shop.options(name, port);
            participant.data = participant.data.filter(|_| name.ends_with("folder"));
            let manager = connect_reserving(options(&world, &participant)).await;
            shop.serve(participant, manager).await;
        }
        let operations = |[sell, take, put_back]: [&str; 3]| {
            [plan([&[], &[sell], &[]]), plan([&[take], &[], &[put_back]])]
        };
        sell_out(&world, &shop, names, operations).await;
    }
}

/// Orders occupy connections while they wait for the locks of other orders, whose commits also need
/// connections.
#[tokio::test]
async fn orders_for_few_rows_all_succeed_through_few_connections() {
    let world = World::new("hot_rows").await;
    world
        .run(&format!("insert into seats select seq, '' from {}", numbers(7)))
        .await;
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (4, 1);
    let manager = world.preparing_with(options).await;
    let order = async |number: u64| {
        let add = format!(
            "update seats set traveller = concat(traveller, 'x') where seat = {}",
            number % 7 + 1
        );
        commit(&manager, number, yes(&manager, number, operation(&[&add])).await).await;
    };
    let all = join_all((0..32).map(order));
    tokio::time::timeout(TIMEOUT, all).await.expect("no deadlock");
    let sum = world.number("select sum(length(traveller)) from seats").await;
    assert_eq!((sum, world.count_prepared().await), (32, 0));
}

#[tokio::test]
async fn reservations_hold_no_row_locks_in_doubt() {
    let world = World::new("free_rows").await;
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (4, 2);
    let manager = world.reserving_with(options).await;
    let promises = join_all((0..20).map(|number| yes(&manager, number, take_lamp()))).await;
    let reason = no(&manager, 20, take_lamp()).await;
    assert!(is_check_violation(&reason), "{reason}");
    let commits = promises
        .into_iter()
        .zip(0..)
        .map(|(redo, number)| commit(&manager, number, redo));
    tokio::time::timeout(TIMEOUT, join_all(commits))
        .await
        .expect("no deadlock");
    assert_eq!(world.lamps().await, (0, 20));
}

#[tokio::test]
async fn a_backlog_of_decisions_refuses_a_reservation_at_the_queue_deadline() {
    let world = World::new("backlog_deadline").await;
    let mut options = world.options();
    options.finishing_connections = 1;
    let timeout = options.operation_timeout;
    let manager = world.reserving_with(options).await;
    let redo = yes(&manager, 0, take_lamp()).await;
    // Polled only once, so the backlog stays.
    let mut backlog = join_all((0..10).map(|_| manager.commit(transaction(0), redo.clone())));
    assert!(futures::poll!(&mut backlog).is_pending());
    tokio::time::pause();
    let refused = tokio::time::timeout(timeout * 3 / 4, manager.prepare(transaction(1), take_lamp())).await;
    let error = refused.unwrap().unwrap_err().to_string();
    assert!(error.contains("backlog of decisions"), "{error}");
}

#[tokio::test]
async fn a_reservation_waits_for_a_backlog_of_decisions() {
    const BACKLOG: u64 = 20;
    let world = World::new("decision_backlog").await;
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (1, 1);
    let manager = world.reserving_with(options).await;
    let promises = join_all((0..BACKLOG).map(|number| yes(&manager, number, take_lamp()))).await;
    let promises = promises.into_iter().zip(0..);
    let mut backlog = join_all(promises.map(|(redo, number)| commit(&manager, number, redo)));
    assert!(futures::poll!(&mut backlog).is_pending());
    let count_sold = "insert into stock select 'sold before', count(*) from sold";
    tokio::join!(backlog, yes(&manager, BACKLOG, operation(&[count_sold])));
    let counted = "select free from stock where item = 'sold before'";
    let sold = world.number(counted).await;
    // One decision has the connection, and four may wait.
    assert!(sold >= 15, "{sold}");
}
