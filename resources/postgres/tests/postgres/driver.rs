//! The driver under test, and the SQL of the tests in that driver's style. Adapters for other drivers run the
//! tests that depend on the driver, with their own version of this module.

use bytes::BytesMut;
use tokio_postgres::types::{IsNull, Kind, ToSql, Type, to_sql_checked};
use unanimo_postgres::{BoxError, Sql};

pub(crate) use unanimo_postgres::{Postgres, Sql as Connection, TokioPostgres as Driver};

/// Whether `sslmode=verify-ca` accepts a certificate for another host name, as it does in libpq.
pub(crate) const ACCEPTS_OTHER_NAMES: bool = true;

/// Runs a statement without parameters.
pub(crate) async fn execute(sql: &mut Sql, statement: &str) -> Result<(), BoxError> {
    // Uses `execute` for inserts and notifications, to test its tracking of writes: after a known write the
    // library does not ask the server whether the transaction has changes.
    match statement.starts_with("insert") || statement.starts_with("select pg_notify") {
        true => sql.execute(statement, &[]).await.map(drop)?,
        false => sql.client().batch_execute(statement).await?,
    }
    Ok(())
}

/// Runs a statement that the driver refuses to send.
pub(crate) async fn execute_unencodable(sql: &mut Sql) -> Result<(), BoxError> {
    execute(sql, "insert into seats values (1, '\0')").await
}

pub(crate) async fn insert_order(sql: &mut Sql, id: i64, item: &str) -> Result<(), BoxError> {
    let insert = "insert into orders values ($1, $2)";
    sql.execute(insert, &[&id, &item]).await?;
    Ok(())
}

/// Takes an item from the stock. False if it is unknown.
pub(crate) async fn take_item(sql: &mut Sql, item: &str) -> Result<bool, BoxError> {
    let take = "update stock set free = free - 1 where item = $1";
    Ok(sql.execute(take, &[&item]).await? > 0)
}

/// Takes the first free seat, and returns it.
pub(crate) async fn take_first_seat(sql: &mut Sql, traveller: &str) -> Result<i32, BoxError> {
    let free = "select min(seat) from seats where traveller is null";
    let seat: Option<i32> = sql.query_one(free, &[]).await?.get(0);
    let seat = seat.ok_or("the train is full")?;
    let take = "update seats set traveller = $2 where seat = $1";
    sql.execute(take, &[&seat, &traveller]).await?;
    Ok(seat)
}

pub(crate) async fn insert_fare(sql: &mut Sql, class: &str) -> Result<(), BoxError> {
    sql.execute("insert into fares values ($1)", &[&Class(class)])
        .await?;
    Ok(())
}

/// A label of the enum `class`. Checks the type's labels, as a derived `ToSql` does.
#[derive(Debug)]
struct Class<'a>(&'a str);

impl ToSql for Class<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, BoxError> {
        self.0.to_sql(&Type::TEXT, out)
    }

    fn accepts(class: &Type) -> bool {
        matches!(class.kind(), Kind::Enum(labels) if labels.iter().any(|label| label == "first"))
    }

    to_sql_checked!();
}
