//! Reads the orders from both databases.

use std::collections::BTreeMap;

use sqlx::{Connection as _, PgConnection, query_as, query_scalar};
use unanimo::BoxError;
use unanimo::mariadb::mysql_async::Conn;
use unanimo::mariadb::mysql_async::prelude::Queryable as _;

/// An item, and its quantity.
pub type ItemCount = (String, i64);

/// The rows of both databases.
#[derive(Clone, Debug, Default)]
pub struct Books {
    /// The orders that are recorded in PostgreSQL, by their numbers.
    pub orders: BTreeMap<i64, Vec<ItemCount>>,
    /// The delivered goods in MariaDB, by order number.
    pub deliveries: BTreeMap<i64, Vec<ItemCount>>,
    /// The free stock in MariaDB, by item.
    pub free: BTreeMap<String, i64>,
    /// The number of transactions that wait for their decision.
    pub prepared: i64,
}

impl Books {
    /// Reads both databases.
    pub async fn read(postgres: &str, mariadb: &str) -> Result<Self, BoxError> {
        let mut sql = PgConnection::connect(postgres).await?;
        // Counts prepared transactions before reading the orders, so that a transaction that commits between
        // the two queries is not missed by both.
        let prepared: i64 = query_scalar("select count(*) from pg_prepared_xacts")
            .fetch_one(&mut sql)
            .await?;
        let orders = query_as("select number, item, quantity::bigint from orders").fetch_all(&mut sql);
        let orders = by_order(orders.await?);
        sql.close().await?;

        let mut sql = Conn::from_url(mariadb).await?;
        let reserved = "select count(*) from unanimo_branches where commits = 0";
        let reserved: Option<i64> = sql.query_first(reserved).await?;
        let deliveries = "select order_number, item, quantity from deliveries";
        let deliveries = by_order(sql.query(deliveries).await?);
        let free: Vec<ItemCount> = sql.query("select item, free from stock").await?;
        sql.disconnect().await?;
        Ok(Self {
            orders,
            deliveries,
            free: free.into_iter().collect(),
            prepared: prepared + reserved.unwrap_or_default(),
        })
    }
}

fn by_order(rows: Vec<(i64, String, i64)>) -> BTreeMap<i64, Vec<ItemCount>> {
    let mut orders = BTreeMap::<_, Vec<_>>::new();
    for (order, item, quantity) in rows {
        orders.entry(order).or_default().push((item, quantity));
    }
    orders
}
