//! The stock service, on MariaDB. It reserves the goods of an order, and confirms or cancels the reservation
//! after the decision.

use serde::Deserialize;
use unanimo::mariadb::mysql_async::prelude::*;
use unanimo::mariadb::{Connector, MariaDb, Reservation, Sql};
use unanimo::{BoxError, Cluster, Participant, Vote};

/// The settings of the service.
#[derive(Debug, clap::Args)]
pub struct StockServiceSettings {
    /// The service's MariaDB database.
    #[arg(long)]
    database: String,
    /// The address at which the coordinators reach this service.
    #[arg(long)]
    listen: String,
    /// The coordinators.
    #[arg(long, value_delimiter = ',')]
    coordinators: Vec<String>,
}

/// The part of an order that this service needs.
#[derive(Deserialize)]
struct Goods {
    customer: String,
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

    async fn reserve(&self, sql: &mut Sql, Request::Take(goods): &Request) -> Result<Vote, BoxError> {
        let count = "select free from stock where item = ? for update";
        let free: u32 = sql.exec_first(count, (&goods.item,)).await?.unwrap_or(0);
        if free < goods.quantity {
            // Not "sold out": a smaller order may succeed, and goods come back if the order that holds them aborts.
            return Ok(Vote::no(format!("{free} available, {} ordered", goods.quantity)));
        }
        let take = "update stock set free = free - ? where item = ?";
        sql.exec_drop(take, (goods.quantity, &goods.item)).await?;
        Ok(Vote::Yes)
    }

    async fn confirm(&self, sql: &mut Sql, Request::Take(goods): &Request) -> Result<(), BoxError> {
        let id = sql.transaction().to_string();
        let deliver = "insert into deliveries (id, customer, item, quantity) values (?, ?, ?, ?)";
        let values = (id, &goods.customer, &goods.item, goods.quantity);
        Ok(sql.exec_drop(deliver, values).await?)
    }

    async fn cancel(&self, sql: &mut Sql, Request::Take(goods): &Request) -> Result<(), BoxError> {
        let put_back = "update stock set free = free + ? where item = ?";
        Ok(sql.exec_drop(put_back, (goods.quantity, &goods.item)).await?)
    }
}

/// Runs the service until it fails.
pub async fn run(settings: StockServiceSettings) -> Result<(), BoxError> {
    let mut sql = Connector::new(&settings.database, None, None)?.connect().await?;
    sql.query_drop(include_str!("../schema/stock.sql")).await?;
    sql.disconnect().await?;

    let options = Cluster::new("shop", &settings.coordinators)?.participant("stock", &settings.listen)?;
    let stock = MariaDb::connect(&settings.database, &options).await?;
    Ok(Participant::spawn(options, stock.reservation(Stock))
        .await?
        .wait()
        .await?)
}
