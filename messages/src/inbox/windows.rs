//! The deduplication window of each consumer of a database. The consumers share the tables, which keep all
//! marks for the longest window.

use unanimo_sql::{BoxError, Connection, Dialect, Statement, Value};

const POSTGRES_KEEP: &str = "insert into unanimo_inbox_windows (consumer, days, last_day) values ($1, $2, $3) \
                             on conflict (consumer, days) do update set last_day = excluded.last_day";

const MARIADB_KEEP: &str = "insert into unanimo_inbox_windows (consumer, days, last_day) values (?, ?, ?) \
                            on duplicate key update last_day = values(last_day)";

/// Reads the longest window. Ignores consumers that last ran (`last_day`) more than their window ago, because
/// all their marks have expired. The two extra days are for clocks that differ by a day, and for the current
/// day, which is incomplete.
static SELECT_MAX_WINDOW: Statement =
    Statement::new("select max(days) from unanimo_inbox_windows where last_day + days + 2 >= $1");

/// Records that a consumer needs its marks for this many days from today on.
pub(super) async fn keep(
    connection: &mut impl Connection,
    consumer: &str,
    days: i64,
    today: i64,
) -> Result<(), BoxError> {
    let keep = match connection.dialect() {
        Dialect::Postgres => POSTGRES_KEEP,
        Dialect::MariaDb => MARIADB_KEEP,
    };
    let values = [Value::Text(consumer), Value::Integer(days), Value::Integer(today)];
    connection.execute(keep, &values).await?;
    Ok(())
}

/// The longest window of all consumers.
pub(super) async fn longest(connection: &mut impl Connection, today: i64) -> Result<i64, BoxError> {
    let longest = SELECT_MAX_WINDOW.text(connection.dialect());
    let found = connection.query(longest, &[Value::Integer(today)]).await?;
    Ok(found.first().map_or(0, |row| row.integer(0)))
}
