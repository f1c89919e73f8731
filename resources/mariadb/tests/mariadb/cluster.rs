//! Two services on MariaDB, one with reservations and one with XA, a real coordinator, and a client.

use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::{BoxError, Reservation, Sql, Vote};

use crate::dialect::{open, open_preparing};
use crate::suite::cluster::Shop;
use crate::suite::sell_out::{Order, sell_out_lamps};
use crate::support::{World, patient_options};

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

#[tokio::test(flavor = "multi_thread")]
async fn two_services_sell_out_without_overselling() {
    let world = World::new("shop").await;
    let shop = Shop::start().await;
    let orders = shop.options("orders", 1);
    let manager = open_preparing(patient_options(&world.url, &orders)).await;
    shop.serve(orders, manager.operation(take_order)).await;
    let stock = shop.options("stock", 2);
    let server = open(patient_options(&world.url, &stock)).await;
    shop.serve(stock, server.reservation(Stock)).await;
    sell_out_lamps(&world, &shop).await;
    // Waits, because the client learns the outcome before the services have deleted their marks. The query
    // ignores placeholder marks (`transaction` equals `started_by`): if the server stalls during a decision,
    // one remains until the next start.
    let left = "select (select count(*) from sold) = 20
                and not exists (select 1 from unanimo_branches where length(transaction) = 36)";
    world.wait_until(left).await;
}
