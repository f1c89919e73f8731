//! The stock service, on MariaDB. It reserves the goods of an order, and confirms or cancels the reservation
//! after the decision.

use std::future::pending;

use serde::Deserialize;
use tokio::net::TcpListener;
use unanimo_mariadb::mysql_async::prelude::*;
use unanimo_mariadb::{BoxError, Connector, MariaDb, Reservation, Sql, Vote};
use unanimo_participant::{Participant, ParticipantOptions};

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

struct Stock;

impl Reservation for Stock {
    type Operation = Goods;

    async fn reserve(&self, sql: &mut Sql, goods: &Goods) -> Result<Vote, BoxError> {
        let take = "update stock set free = free - ? where item = ? and free >= ?";
        sql.exec_drop(take, (goods.quantity, &goods.item, goods.quantity))
            .await?;
        Ok(match sql.affected_rows() {
            0 => Vote::no("sold out"),
            _ => Vote::Yes,
        })
    }

    async fn confirm(&self, sql: &mut Sql, goods: &Goods) -> Result<(), BoxError> {
        let id = sql.transaction().to_string();
        let deliver = "insert into deliveries (id, customer, item, quantity) values (?, ?, ?, ?)";
        let values = (id, &goods.customer, &goods.item, goods.quantity);
        Ok(sql.exec_drop(deliver, values).await?)
    }

    async fn cancel(&self, sql: &mut Sql, goods: &Goods) -> Result<(), BoxError> {
        let put_back = "update stock set free = free + ? where item = ?";
        Ok(sql.exec_drop(put_back, (goods.quantity, &goods.item)).await?)
    }
}

/// Runs the service until it fails.
pub async fn run(settings: StockServiceSettings) -> Result<(), BoxError> {
    let mut sql = Connector::new(&settings.database, None, None)?.connect().await?;
    sql.query_drop(include_str!("../schema/stock.sql")).await?;
    sql.disconnect().await?;

    let (cluster, name) = ("shop".parse()?, "stock".parse()?);
    let options = ParticipantOptions::without_folder(cluster, name, &settings.listen, &settings.coordinators);
    let stock = MariaDb::connect(&settings.database, &options)
        .await?
        .reservation(Stock);
    let participant = Participant::start(options, stock).await?;
    let listener = TcpListener::bind(&settings.listen).await?;
    Ok(participant.serve(listener, pending()).await?)
}
