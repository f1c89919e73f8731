//! Many concurrent orders compete for a few rows, with fewer connections than orders.

use futures::future::join_all;
use unanimo_client::{Decision, Operation};
use unanimo_participant::{Bytes, ParticipantOptions, ResourceManager as _};
use unanimo_postgres::PostgresOptions;

use crate::cluster::{Shop, ShopOrder, sell, take_order};
use crate::driver::Postgres;
use crate::reservations::take_lamp;
use crate::support::{Plan, Plans, Script, TIMEOUT, World, commit, no, transaction, yes};

const ITEMS: usize = 7;
const IN_STOCK: usize = 4;
const ORDERS: usize = 32;
const CONNECTIONS: usize = 16;

async fn create_stocked_world(name: &str) -> World {
    let world = World::new(name).await;
    let tables = format!(
        "create table orders (id bigint primary key, item text);
         create table stock (item text primary key, number int check (number >= 0));
         insert into stock select item, {IN_STOCK} from generate_series(1, {ITEMS}) item"
    );
    world.client.batch_execute(&tables).await.unwrap();
    world
}

pub(crate) async fn connect(world: &World, participant: &ParticipantOptions) -> Postgres {
    let mut options = PostgresOptions::new(&world.url, participant);
    options.connections = CONNECTIONS;
    // Long timeouts, so that no order needs a second attempt.
    (options.lock_timeout, options.operation_timeout) = (TIMEOUT, TIMEOUT);
    Postgres::connect_with(options).await.unwrap()
}

/// Submits all orders concurrently, each with one operation for the order service and one for the stock
/// service.
async fn sell_out(
    world: &World,
    shop: &Shop,
    [orders, stock]: [&str; 2],
    operations: impl Fn(i64, String) -> [Bytes; 2],
) {
    let client = shop.client();
    let buy = async |number: usize| {
        let [order, take] = operations(number as i64, (number % ITEMS + 1).to_string());
        let branches = vec![
            (orders.parse().unwrap(), Operation::new(order)),
            (stock.parse().unwrap(), Operation::new(take)),
        ];
        client
            .submit(client.new_transaction(), branches, TIMEOUT)
            .await
            .unwrap()
    };
    let mut sold = [0; ITEMS];
    for (number, decision) in join_all((0..ORDERS).map(buy)).await.into_iter().enumerate() {
        match decision {
            Decision::Commit => sold[number % ITEMS] += 1,
            // Refused by the constraint that the stock must not be negative.
            Decision::Abort(reason) => assert!(reason.to_string().contains("23514"), "{reason}"),
        }
    }
    assert_eq!(sold, [IN_STOCK; ITEMS]);
    let written = format!(
        "select (select count(*) from orders) = {} and (select sum(number) from stock) = 0",
        ITEMS * IN_STOCK
    );
    // Waits, because an answer does not outlast a stall of a service.
    world.wait_until(&written).await;
}

/// Orders that wait for a row occupy connections. The row is released only by a commit, which also needs a
/// connection.
#[tokio::test(flavor = "multi_thread")]
async fn contended_orders_sell_out() {
    let (world, shop) = (create_stocked_world("hot_shop").await, Shop::start().await);
    let participant = shop.options("hot-orders", 1);
    let postgres = connect(&world, &participant).await;
    shop.serve(participant, postgres.operation(take_order)).await;
    let participant = shop.options("hot-stock", 2);
    let postgres = connect(&world, &participant).await;
    shop.serve(participant, postgres.operation(sell)).await;
    sell_out(&world, &shop, ["hot-orders", "hot-stock"], |id, item| {
        let take = serde_json::to_vec(&item).unwrap();
        let order = serde_json::to_vec(&ShopOrder { id, item }).unwrap();
        [order.into(), take.into()]
    })
    .await;
}

/// One service has a data folder, and the other one has none.
#[tokio::test(flavor = "multi_thread")]
async fn contended_reservations_sell_out() {
    let (world, shop) = (create_stocked_world("hot_reserving").await, Shop::start().await);
    let with_folder = shop.options("reserving-orders", 1);
    let without_folder = shop.without_folder("reserving-stock", 2);
    for participant in [with_folder, without_folder] {
        let postgres = connect(&world, &participant).await;
        shop.serve(participant, postgres.reservation(Plans)).await;
    }
    let names = ["reserving-orders", "reserving-stock"];
    sell_out(&world, &shop, names, |id, item| {
        let order = format!("insert into orders values ({id}, '{item}')");
        let change = |by| format!("update stock set number = number {by} 1 where item = '{item}'");
        [
            Plan::new([&[], &[&order], &[]]).bytes(),
            Plan::new([&[&change("-")], &[], &[&change("+")]]).bytes(),
        ]
    })
    .await;
}

/// Orders occupy connections while they wait for the locks of other orders, whose commits also need
/// connections.
#[tokio::test]
async fn orders_for_few_rows_all_succeed_through_few_connections() {
    let world = World::new("hot_rows").await;
    let seats = "insert into seats select seat, '' from generate_series(1, 7) seat";
    world.client.batch_execute(seats).await.unwrap();
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (4, 1);
    let postgres = world.start_with(options).await;
    let order = async |number: u64| {
        let add = format!(
            "update seats set traveller = traveller || 'x' where seat = {}",
            number % 7 + 1
        );
        let redo = yes(&postgres, number, Script::new(&[&add]).bytes()).await;
        commit(&postgres, number, redo).await;
    };
    let all = join_all((0..32).map(order));
    tokio::time::timeout(TIMEOUT, all).await.expect("no deadlock");
    let sum = "select sum(length(traveller)) from seats";
    let sum: i64 = world.client.query_one(sum, &[]).await.unwrap().get(0);
    assert_eq!((sum, world.count_prepared().await), (32, 0));
}

#[tokio::test]
async fn reservations_hold_no_row_locks_in_doubt() {
    let world = World::with_stock("free_rows").await;
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (4, 2);
    let manager = world.reserving_with(options).await;
    let promises = join_all((0..20).map(|number| yes(&manager, number, take_lamp()))).await;
    let reason = no(&manager, 20, take_lamp()).await;
    assert!(reason.contains("23514"), "{reason}");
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
async fn a_reservation_waits_for_a_backlog_of_decisions() {
    const BACKLOG: u64 = 20;
    let world = World::with_stock("decision_backlog").await;
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (1, 1);
    let manager = world.reserving_with(options).await;
    let promises = join_all((0..BACKLOG).map(|number| yes(&manager, number, take_lamp()))).await;
    let promises = promises.into_iter().zip(0..);
    let mut backlog = join_all(promises.map(|(redo, number)| commit(&manager, number, redo)));
    assert!(futures::poll!(&mut backlog).is_pending());
    let count_sold = "insert into stock select 'sold before', count(*) from sold";
    tokio::join!(
        backlog,
        yes(&manager, BACKLOG, Plan::new([&[count_sold], &[], &[]]).bytes())
    );
    let counted = "select free from stock where item = 'sold before'";
    let sold: i32 = world.client.query_one(counted, &[]).await.unwrap().get(0);
    // One decision has the connection, and four may wait.
    assert!(sold >= 15, "{sold}");
}

#[tokio::test]
async fn a_backlog_of_decisions_refuses_a_reservation_at_the_queue_deadline() {
    let world = World::with_stock("backlog_deadline").await;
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
async fn a_timed_out_confirm_releases_its_locks() {
    let world = World::with_stock("slow_confirm").await;
    let manager = world.reserving().await;
    let confirm = ["update stock set free = 0", "select pg_sleep(601)"];
    let redo = yes(&manager, 1, Plan::new([&[], &confirm, &[]]).bytes()).await;
    let expire = async {
        world
            .wait_until("select count(*) > 0 from pg_stat_activity where query = 'select pg_sleep(601)'")
            .await;
        tokio::time::pause();
        tokio::time::advance(TIMEOUT).await;
        tokio::time::resume();
    };
    let (committed, ()) = tokio::join!(manager.commit(transaction(1), redo), expire);
    let error = committed.unwrap_err().to_string();
    assert!(error.contains("confirm took longer"), "{error}");
    world
        .client
        .batch_execute("select from stock for update nowait")
        .await
        .unwrap();
}
