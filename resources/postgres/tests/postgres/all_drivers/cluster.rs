//! Two services on PostgreSQL, a real coordinator, and a client.

use unanimo_postgres::{BoxError, Vote};

use crate::driver::{Connection, Postgres, insert_order, take_item};
pub(crate) use crate::suite::cluster::Shop;
use crate::suite::sell_out::{Order, sell_out_lamps};
use crate::support::World;

async fn take_order(sql: &mut Connection, order: Order) -> Result<Vote, BoxError> {
    insert_order(sql, order.id, &order.item).await?;
    Ok(Vote::Yes)
}

async fn sell(sql: &mut Connection, item: String) -> Result<Vote, BoxError> {
    match take_item(sql, &item).await? {
        true => Ok(Vote::Yes),
        false => Ok(Vote::no(format!("there is no {item}"))),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_services_sell_out_without_overselling() {
    let world = World::new("shop").await;
    let shop = Shop::start().await;
    let orders = shop.options("orders", 1);
    let postgres = Postgres::connect(&world.url, &orders).await.unwrap();
    shop.serve(orders, postgres.operation(take_order)).await;
    let stock = shop.options("stock", 2);
    let postgres = Postgres::connect(&world.url, &stock).await.unwrap();
    shop.serve(stock, postgres.operation(sell)).await;
    sell_out_lamps(&world, &shop).await;
    let left = "select (select count(*) from pg_prepared_xacts where gid like 'unanimo/shop/orders/%' or gid like 'unanimo/shop/stock/%') = 0
                and not exists (select from unanimo_marks)";
    // Waits, because marks are deleted later.
    world.wait_until(left).await;
}
