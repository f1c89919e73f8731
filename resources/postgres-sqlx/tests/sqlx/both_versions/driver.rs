//! The SQL of the tests in the style of sqlx.

use sqlx::encode::IsNull;
use sqlx::postgres::{PgArgumentBuffer, PgTypeInfo};
use sqlx::{Encode, Postgres as Database, QueryBuilder, Type};
use unanimo_postgres::BoxError;

pub(crate) use crate::adapter::{PgConnection as Connection, Postgres, Sqlx as Driver};

/// Whether `sslmode=verify-ca` accepts a certificate for another host name, as it does in libpq.
pub(crate) const ACCEPTS_OTHER_NAMES: bool = false;

/// Runs a statement without parameters.
pub(crate) async fn execute(sql: &mut Connection, statement: &str) -> Result<(), BoxError> {
    let mut statement = QueryBuilder::<Database>::new(statement);
    statement.build().execute(sql).await?;
    Ok(())
}

/// Runs a statement that the driver refuses to send.
pub(crate) async fn execute_unencodable(sql: &mut Connection) -> Result<(), BoxError> {
    let mut insert = QueryBuilder::<Database>::new("insert into seats ");
    insert.push_values(0..=i32::from(u16::MAX), |mut row, seat| {
        row.push_bind(seat);
    });
    insert.build().execute(sql).await?;
    Ok(())
}

pub(crate) async fn insert_order(sql: &mut Connection, id: i64, item: &str) -> Result<(), BoxError> {
    let insert = sqlx::query("insert into orders values ($1, $2)");
    insert.bind(id).bind(item).execute(sql).await?;
    Ok(())
}

/// Takes an item from the stock. False if it is unknown.
pub(crate) async fn take_item(sql: &mut Connection, item: &str) -> Result<bool, BoxError> {
    let take = sqlx::query("update stock set free = free - 1 where item = $1");
    Ok(take.bind(item).execute(sql).await?.rows_affected() > 0)
}

/// Takes the first free seat, and returns it.
pub(crate) async fn take_first_seat(sql: &mut Connection, traveller: &str) -> Result<i32, BoxError> {
    let free = sqlx::query_scalar("select min(seat) from seats where traveller is null");
    let seat: Option<i32> = free.fetch_one(&mut *sql).await?;
    let seat = seat.ok_or("the train is full")?;
    let take = sqlx::query("update seats set traveller = $2 where seat = $1");
    take.bind(seat).bind(traveller).execute(sql).await?;
    Ok(seat)
}

pub(crate) async fn insert_fare(sql: &mut Connection, class: &str) -> Result<(), BoxError> {
    let insert = sqlx::query("insert into fares values ($1)");
    insert.bind(Class(class)).execute(sql).await?;
    Ok(())
}

/// A label of the enum `class`. Names its type, as a derived `Type` does.
struct Class<'a>(&'a str);

impl Type<Database> for Class<'_> {
    fn type_info() -> PgTypeInfo {
        PgTypeInfo::with_name("class")
    }
}

impl Encode<'_, Database> for Class<'_> {
    fn encode_by_ref(&self, out: &mut PgArgumentBuffer) -> Result<IsNull, BoxError> {
        Encode::<Database>::encode(self.0, out)
    }
}
