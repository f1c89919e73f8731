//! Two services on PostgreSQL, a real coordinator, and a client.

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use unanimo_client::{Decision, Operation};
use unanimo_postgres::{BoxError, Vote};

use crate::driver::{Connection, Postgres, insert_order, take_item};
pub(crate) use crate::suite::cluster::Shop;
use crate::support::{TIMEOUT, World};

#[derive(Deserialize, Serialize)]
pub(crate) struct ShopOrder {
    pub(crate) id: i64,
    pub(crate) item: String,
}

pub(crate) async fn take_order(sql: &mut Connection, order: ShopOrder) -> Result<Vote, BoxError> {
    insert_order(sql, order.id, &order.item).await?;
    Ok(Vote::Yes)
}

pub(crate) async fn sell(sql: &mut Connection, item: String) -> Result<Vote, BoxError> {
    match take_item(sql, &item).await? {
        true => Ok(Vote::Yes),
        false => Ok(Vote::no(format!("there is no {item}"))),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_services_sell_out_without_overselling() {
    let world = World::new("shop").await;
    let tables = "create table orders (id bigint primary key, item text);
                  create table stock (item text primary key, number int check (number >= 0));
                  insert into stock values ('lamp', 20)";
    world.client.batch_execute(tables).await.unwrap();
    let shop = Shop::start().await;
    let orders = shop.options("orders", 1);
    let postgres = Postgres::connect(&world.url, &orders).await.unwrap();
    shop.serve(orders, postgres.operation(take_order)).await;
    let stock = shop.options("stock", 2);
    let postgres = Postgres::connect(&world.url, &stock).await.unwrap();
    shop.serve(stock, postgres.operation(sell)).await;

    let client = shop.client();
    let buy = async |id: i64, item: &str| {
        let order = ShopOrder {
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
    assert!(matches!(buy(99, "sofa").await, Decision::Abort(_)));
    let left = "select (select count(*) from orders) = 20 and (select number from stock) = 0
                and (select count(*) from pg_prepared_xacts where gid like 'unanimo/shop/orders/%' or gid like 'unanimo/shop/stock/%') = 0
                and not exists (select from unanimo_marks)";
    // Waits, because marks are deleted later.
    world.wait_until(left).await;
}
