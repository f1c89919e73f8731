//! The stock service, on MariaDB. It reserves the goods of an order, and cancels the reservation if the order
//! fails.

use std::path::Path;

use serde::Deserialize;
use unanimo::mariadb::mysql_async::params;
use unanimo::mariadb::mysql_async::prelude::*;
use unanimo::mariadb::{Connector, MariaDb, Reservation, Sql};
use unanimo::{BoxError, Cluster, Participant, Vote};

/// The files that create the tables, in order.
const MIGRATIONS: [(&str, &str); 2] = [
    ("1_stock", include_str!("../migrations/stock/1_stock.sql")),
    (
        "2_first_items",
        include_str!("../migrations/stock/2_first_items.sql"),
    ),
];

/// The goods of an order, as the checkout sends them.
#[derive(Deserialize)]
struct Goods {
    order: i64,
    item: String,
    quantity: u32,
}

/// The service's operations, by name.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Take(Goods),
}

struct Stock;

impl Reservation for Stock {
    type Operation = Request;

    /// Reserves the goods, before the decision.
    async fn reserve(&self, sql: &mut Sql, Request::Take(goods): &Request) -> Result<Vote, BoxError> {
        let take = "update stock set free = free - :quantity where item = :item and free >= :quantity";
        let values = params! { "quantity" => goods.quantity, "item" => &goods.item };
        sql.exec_drop(take, values).await?;
        Ok(match sql.affected_rows() {
            0 => Vote::no("sold out"),
            _ => Vote::Yes,
        })
    }

    /// Delivers the goods once the order is placed.
    async fn confirm(&self, sql: &mut Sql, Request::Take(goods): &Request) -> Result<(), BoxError> {
        let deliver = "insert into deliveries (order_number, item, quantity) values (?, ?, ?)";
        Ok(sql
            .exec_drop(deliver, (goods.order, &goods.item, goods.quantity))
            .await?)
    }

    /// Puts the goods back if the order fails.
    async fn cancel(&self, sql: &mut Sql, Request::Take(goods): &Request) -> Result<(), BoxError> {
        let put_back = "update stock set free = free + ? where item = ?";
        Ok(sql.exec_drop(put_back, (goods.quantity, &goods.item)).await?)
    }
}

/// Runs the service at this address until an error stops it. `data` is the folder for the participant's
/// journal, which no other process may use.
pub async fn run(cluster: &Cluster, database: &str, address: &str, data: &Path) -> Result<(), BoxError> {
    migrate(database).await?;
    let options = cluster.participant("stock", address)?.with_folder(data);
    let stock = MariaDb::connect(database, &options).await?.reservation(Stock);
    Ok(Participant::spawn(options, stock).await?.wait().await?)
}

/// Applies the migrations that the database does not have yet.
pub async fn migrate(database: &str) -> Result<(), BoxError> {
    let mut sql = Connector::new(database, None, None)?.connect().await?;
    sql.query_drop("create table if not exists migrations (name varchar(100) primary key) engine = InnoDB")
        .await?;
    for (name, statements) in MIGRATIONS {
        let find = "select name from migrations where name = ?";
        let found: Option<String> = sql.exec_first(find, (name,)).await?;
        if found.is_none() {
            // MariaDB commits each `create table` separately. After a crash here the file runs again, so its
            // statements have to be idempotent.
            sql.query_drop(statements).await?;
            sql.exec_drop("insert into migrations values (?)", (name,))
                .await?;
        }
    }
    Ok(sql.disconnect().await?)
}
