//! The order service. It stores orders in PostgreSQL, through sqlx.

use std::sync::atomic::{AtomicBool, Ordering};

use serde::Deserialize;
use sqlx::{Connection as _, PgConnection, query, raw_sql};
use unanimo::sqlx::Postgres;
use unanimo::{BoxError, Cluster, Participant, Vote};

/// The files that create the tables, in order. sqlx has its own migrator, behind its `migrate` feature.
const MIGRATIONS: [(&str, &str); 2] = [
    ("1_orders", include_str!("../migrations/orders/1_orders.sql")),
    (
        "2_orders_of_a_customer",
        include_str!("../migrations/orders/2_orders_of_a_customer.sql"),
    ),
];

/// Whether the database has all migrations.
static IS_MIGRATED: AtomicBool = AtomicBool::new(false);

/// An order, as the checkout sends it.
#[derive(Deserialize)]
struct Order {
    number: i64,
    customer: String,
    item: String,
    quantity: i32,
}

/// Records an order. PostgreSQL commits the row once the stock service has promised the goods, too.
async fn record(sql: &mut PgConnection, order: Order) -> Result<Vote, BoxError> {
    if !IS_MIGRATED.load(Ordering::Relaxed) {
        return Ok(Vote::busy("migrating the database"));
    }
    query("insert into orders (number, customer, item, quantity) values ($1, $2, $3, $4)")
        .bind(order.number)
        .bind(order.customer)
        .bind(order.item)
        .bind(order.quantity)
        .execute(sql)
        .await?;
    Ok(Vote::Yes)
}

/// Runs the service at this address until an error stops it. All state is in the database, so several of
/// these processes may run.
pub async fn run(cluster: &Cluster, database: &str, address: &str) -> Result<(), BoxError> {
    let options = cluster.participant("orders", address)?;
    let orders = Postgres::connect(database, &options).await?.on("record", record);
    let orders = Participant::spawn(options, orders).await?;
    // The participant serves while the migrations run, because DDL waits for the transactions that the
    // previous process left prepared, and only a running participant can end them.
    tokio::try_join!(
        async { orders.wait().await.map_err(BoxError::from) },
        migrate(database)
    )?;
    Ok(())
}

/// Applies the migrations that the database does not have yet. sqlx needs a URL with a single host, and
/// checks the server's certificate only with `sslmode=verify-full`.
async fn migrate(database: &str) -> Result<(), BoxError> {
    let mut connection = PgConnection::connect(database).await?;
    let mut sql = connection.begin().await?;
    // The lock makes a second process wait for the first one's migration.
    raw_sql(
        "select pg_advisory_xact_lock(1);
         create table if not exists migrations (name text primary key)",
    )
    .execute(&mut *sql)
    .await?;
    for (name, statements) in MIGRATIONS {
        let mark_applied = query("insert into migrations values ($1) on conflict do nothing");
        if mark_applied.bind(name).execute(&mut *sql).await?.rows_affected() == 1 {
            raw_sql(statements).execute(&mut *sql).await?;
        }
    }
    sql.commit().await?;
    IS_MIGRATED.store(true, Ordering::Relaxed);
    Ok(())
}
