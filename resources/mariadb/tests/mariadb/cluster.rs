//! Two services on MariaDB, one with reservations and one with XA, a real coordinator, and a client.

use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use unanimo_client::{AbortReason, Client, ClientOptions, Decision, Operation, TcpConnector};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::{BoxError, MariaDb, MariaDbOptions, Reservation, Sql, Vote};
use unanimo_participant::{ParticipantOptions, Preparation, ResourceManager as _};

pub(crate) use crate::suite::cluster::Shop;
use crate::support::{TIMEOUT, World, connect_with_retry, connect_xa, numbers, with_patient_logins};

#[derive(Deserialize, Serialize)]
struct Order {
    id: i64,
    item: String,
}

async fn take_order(mut sql: Sql, order: Order) -> Result<Vote, BoxError> {
    sql.exec_drop("insert into orders values (?, ?)", (order.id, order.item))
        .await?;
    Ok(Vote::Yes)
}

struct Stock;

impl Reservation for Stock {
    type Operation = String;

    async fn reserve(&self, sql: &mut Sql, item: &String) -> Result<Vote, BoxError> {
        let take = "update stock set free = free - 1 where item = ? and free > 0";
        sql.exec_drop(take, (item,)).await?;
        Ok(match sql.affected_rows() {
            0 => Vote::no(format!("there is no {item}")),
            _ => Vote::Yes,
        })
    }

    async fn confirm(&self, sql: &mut Sql, item: &String) -> Result<(), BoxError> {
        Ok(sql.exec_drop("insert into sold values (?)", (item,)).await?)
    }

    async fn cancel(&self, sql: &mut Sql, item: &String) -> Result<(), BoxError> {
        let give_back = "update stock set free = free + 1 where item = ?";
        Ok(sql.exec_drop(give_back, (item,)).await?)
    }
}

/// Options with long timeouts, so that locked rows and slow disks do not cause a No.
pub(crate) fn database_options(url: &str, participant: &ParticipantOptions) -> MariaDbOptions {
    let mut options = MariaDbOptions::new(with_patient_logins(url), participant);
    (options.lock_timeout, options.operation_timeout) = (TIMEOUT, TIMEOUT);
    options
}

pub(crate) async fn connect(url: &str, participant: &ParticipantOptions) -> MariaDb {
    let options = database_options(url, participant);
    connect_with_retry(|| MariaDb::connect_with(options.clone())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_services_sell_out_without_overselling() {
    let world = World::new("shop").await;
    world
        .run("create table orders (id bigint primary key, item text) engine = InnoDB")
        .await;
    let shop = Shop::start().await;
    let orders = shop.options("orders", 1);
    let manager = connect_xa(database_options(&world.url, &orders)).await;
    shop.serve(orders, manager.operation(take_order)).await;
    let stock = shop.options("stock", 2);
    let server = connect(&world.url, &stock).await;
    shop.serve(stock, server.reservation(Stock)).await;

    let client = shop.client();
    let buy = async |id: i64, item: &str| {
        let order = Order {
            id,
            item: item.to_owned(),
        };
        let branches = vec![
            (
                "orders".parse().unwrap(),
                Operation::new(serde_json::to_vec(&order).unwrap()),
            ),
            (
                "stock".parse().unwrap(),
                Operation::new(serde_json::to_vec(item).unwrap()),
            ),
        ];
        client
            .submit(client.new_transaction(), branches, TIMEOUT)
            .await
            .unwrap()
    };
    let sold = async |id: i64| {
        loop {
            match buy(id, "lamp").await {
                Decision::Commit => return true,
                Decision::Abort(reason) if reason.may_succeed_later() => {}
                Decision::Abort(_) => return false,
            }
        }
    };
    let sold = join_all((0..30).map(sold)).await;
    assert_eq!(sold.iter().filter(|sold| **sold).count(), 20);
    assert!(matches!(buy(99, "chair").await, Decision::Abort(_)));
    // Waits, because the client learns the outcome before the services have deleted their marks. The query
    // ignores placeholder marks (`transaction` equals `started_by`): if the server stalls during a decision,
    // one remains until the next start.
    let left =
        "select (select count(*) from orders) = 20 and (select free from stock where item = 'lamp') = 0
                and (select count(*) from sold) = 20
                and not exists (select 1 from unanimo_branches where length(transaction) = 36)";
    world.wait_until(left).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_pool_votes_no_before_a_short_voting_deadline() {
    let (world, shop) = (World::new("short_votes").await, Shop::start().await);
    world
        .run("create table orders (id bigint primary key, item text) engine = InnoDB")
        .await;
    let orders = shop.options("short_votes", 1);
    let mut database = database_options(&world.url, &orders);
    database.connections = 1;
    let manager = connect_xa(database).await.operation(take_order);
    shop.serve(orders.clone(), manager.clone()).await;
    let mut initiator = ClientOptions::new(orders.cluster, orders.coordinators);
    initiator.voting_timeout = Some(Duration::from_millis(500));
    let client = Client::new(initiator, &TcpConnector::default()).unwrap();
    let order = Operation::new(r#"{"id": 1, "item": "lamp"}"#);
    let open = manager.prepare(client.new_transaction(), order.to_shared());
    assert!(matches!(open.await, Ok(Preparation::Yes { .. })));

    let refused = timeout(TIMEOUT, async {
        loop {
            let branches = vec![(orders.name.clone(), order.clone())];
            match client
                .submit(client.new_transaction(), branches, TIMEOUT)
                .await
                .unwrap()
            {
                Decision::Abort(AbortReason::VotedNo { reason, .. }) => return reason,
                // A stall can make an attempt miss its deadline.
                Decision::Abort(AbortReason::DeadlinePassed { .. }) => {}
                other => panic!("{other:?}"),
            }
        }
    });
    assert_eq!(
        refused.await.unwrap(),
        "busy: all database connections are in use"
    );
}

/// Sells all stock to 32 concurrent orders for 7 rows. No order gets a second attempt.
async fn sell_out_hot_rows(world: &World, shop: &Shop, stock: &ParticipantOptions) {
    const ITEMS: usize = 7;
    const IN_STOCK: usize = 4;
    let fill = format!(
        "delete from stock; insert into stock select seq, {IN_STOCK} from {}",
        numbers(ITEMS)
    );
    world.run(&fill).await;
    let client = shop.client();
    let buy = async |number: usize| {
        let item = serde_json::to_vec(&(number % ITEMS + 1).to_string()).unwrap();
        let branches = vec![(stock.name.clone(), Operation::new(item))];
        client
            .submit(client.new_transaction(), branches, TIMEOUT)
            .await
            .unwrap()
    };
    let mut sold = [0; ITEMS];
    for (number, decision) in join_all((0..32).map(buy)).await.into_iter().enumerate() {
        match decision {
            Decision::Commit => sold[number % ITEMS] += 1,
            Decision::Abort(reason) => assert!(reason.to_string().contains("there is no"), "{reason}"),
        }
    }
    assert_eq!(sold, [IN_STOCK; ITEMS]);
    let written = format!(
        "select sum(free) = 0 and (select count(*) from sold) = {} from stock",
        ITEMS * IN_STOCK
    );
    world.wait_until(&written).await;
}

/// Orders that wait for a row occupy all 16 connections. Only a decision releases the row.
#[tokio::test(flavor = "multi_thread")]
async fn contended_xa_transactions_sell_out() {
    let (world, shop) = (World::new("hot_xa").await, Shop::start().await);
    let stock = shop.options("hot_xa", 1);
    let xa = connect_xa(database_options(&world.url, &stock)).await;
    let sell = async |mut sql: Sql, item: String| {
        Stock.confirm(&mut sql, &item).await?;
        Stock.reserve(&mut sql, &item).await
    };
    shop.serve(stock.clone(), xa.operation(sell)).await;
    sell_out_hot_rows(&world, &shop, &stock).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn contended_reservations_sell_out() {
    let (world, shop) = (World::new("hot_reserving").await, Shop::start().await);
    let stock = shop.options("hot_reserving", 1);
    let server = connect(&world.url, &stock).await;
    shop.serve(stock.clone(), server.reservation(Stock)).await;
    sell_out_hot_rows(&world, &shop, &stock).await;
}
