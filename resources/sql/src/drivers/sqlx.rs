//! Adapters for sqlx 0.9 and 0.8 on PostgreSQL: connections, including `&mut *transaction`, and pools as a
//! service's database.

use futures::TryStreamExt as _;

use super::{LAGGING_REPLY, REACHES_SERVER, UNSUPPORTED};
use crate::database::{Column, Connection, Database, Row, Step, split_script};
use crate::sql::{BoxError, Dialect, Sql, Value};

/// A query with its parameters.
macro_rules! bind {
    ($sqlx:ident, $statement:expr, $values:expr) => {{
        let mut query = $sqlx::query::<$sqlx::Postgres>($statement);
        for value in $values {
            query = match *value {
                Value::Text(text) => query.bind(text),
                Value::OptionalText(text) => query.bind(text),
                Value::Bytes(bytes) => query.bind(bytes),
                Value::Integer(integer) => query.bind(integer),
            };
        }
        query
    }};
}

/// Raises sqlx's count of open transactions to one, so that a transaction that a handler begins is a
/// savepoint. Otherwise its COMMIT would end the outer transaction. If a handler's `begin` fails or is
/// dropped, sqlx rolls back the outer transaction, and the count is zero.
macro_rules! raise_count {
    ($sqlx:ident, $connection:expr) => {
        if !$sqlx::Connection::is_in_transaction(&$connection) {
            std::mem::forget($sqlx::Connection::begin(&mut $connection).await?);
            $sqlx::Executor::execute(&mut $connection, $sqlx::raw_sql("rollback")).await?;
        }
    };
}

/// Fails if sqlx has rolled back the outer transaction. A transaction count of zero does not prove a
/// rollback, because a service's own connection also has that count, so this asks the server.
macro_rules! ensure_open {
    ($sqlx:ident, $connection:expr) => {
        if !$sqlx::Connection::is_in_transaction(&$connection) {
            $sqlx::Executor::execute(&mut $connection, $sqlx::raw_sql("savepoint unanimo_is_open")).await?;
        }
    };
}

/// Ends the transaction with statements that select `$echo`, and fails unless the reply contains that value.
/// sqlx does not count the reply to a `COPY` whose `finish` is dropped, and gives each later statement the
/// reply to its predecessor.
macro_rules! end_with_echo {
    ($sqlx:ident, $connection:expr, $statements:literal, $echo:literal) => {{
        let rows = $sqlx::Executor::fetch_all($connection, $sqlx::raw_sql($statements)).await?;
        let echo = rows.last().map(|row| $sqlx::Row::try_get::<&str, _>(row, 0));
        match echo {
            Some(Ok($echo)) => Ok(()),
            _ => Err(LAGGING_REPLY.into()),
        }
    }};
}

/// Runs statements, those without parameters at their start as one text, and returns their row counts.
/// `$text` makes that text a query.
macro_rules! execute_all {
    ($sqlx:ident, $text:expr, $connection:expr, $statements:expr) => {{
        let (script, others) = split_script($statements);
        let mut rows: Vec<u64> = Vec::new();
        if let Some(script) = script {
            let results =
                $sqlx::Executor::execute_many(&mut *$connection, $sqlx::raw_sql($text(script.as_str())));
            rows = results
                .map_ok(|result| result.rows_affected())
                .try_collect()
                .await?;
        }
        if rows.len() + others.len() != $statements.len() {
            return Err(LAGGING_REPLY.into());
        }
        for &(statement, values) in others {
            rows.push(Sql::execute(&mut *$connection, statement, values).await?);
        }
        rows
    }};
}

macro_rules! implement {
    ($sqlx:ident, $text:expr) => {
        impl Sql for $sqlx::PgConnection {
            fn dialect(&self) -> Dialect {
                Dialect::Postgres
            }

            async fn execute(
                &mut self,
                statement: &'static str,
                values: &[Value<'_>],
            ) -> Result<u64, BoxError> {
                let query = bind!($sqlx, statement, values);
                Ok(query.execute(self).await?.rows_affected())
            }
        }

        /// Each connection is a new login with the pool's options and hooks: an idle one may have the role or
        /// the schema of its last user. It belongs to no pool, so dropping it closes it and rolls back, and
        /// it does not count towards `max_connections`.
        impl Database for $sqlx::PgPool {
            type Connection = $sqlx::PgConnection;

            async fn connect(&self) -> Result<$sqlx::PgConnection, BoxError> {
                if self.is_closed() {
                    return Err($sqlx::Error::PoolClosed.into());
                }
                let options = self.options().clone().min_connections(0).max_connections(1);
                let empty_pool = options.connect_lazy_with((*self.connect_options()).clone());
                let mut connection = empty_pool.acquire().await?.detach();
                empty_pool.close().await;
                raise_count!($sqlx, connection);
                Ok(connection)
            }

            /// Logs in with a startup option, which the server turns into a setting, whereas a pooler refuses
            /// or ignores it.
            async fn owns_sessions(&self) -> Result<bool, BoxError> {
                let options = (*self.connect_options())
                    .clone()
                    .options([(REACHES_SERVER, "yes")]);
                match $sqlx::ConnectOptions::connect(&options).await {
                    Ok(mut probe) => {
                        let find = "select where current_setting($1, true) = 'yes'";
                        Ok(Sql::execute(&mut probe, find, &[Value::Text(REACHES_SERVER)]).await? == 1)
                    }
                    Err($sqlx::Error::Database(error))
                        if error
                            .code()
                            .is_some_and(|code| UNSUPPORTED.contains(&&*code)) =>
                    {
                        Ok(false)
                    }
                    Err(error) => Err(error.into()),
                }
            }
        }

        impl Connection for $sqlx::PgConnection {
            async fn query(
                &mut self,
                query: &'static str,
                values: &[Value<'_>],
            ) -> Result<Vec<Row>, BoxError> {
                use $sqlx::{Column as _, Row as _, TypeInfo as _};

                let query = bind!($sqlx, query, values);
                let found = query.fetch_all(self).await?;
                let column = |row: &$sqlx::postgres::PgRow, index: usize| -> Result<Column, BoxError> {
                    let integer = |number: Option<i64>| number.map(Column::Integer);
                    let column = match row.columns()[index].type_info().name() {
                        "INT2" => integer(row.try_get::<Option<i16>, _>(index)?.map(i64::from)),
                        "INT4" => integer(row.try_get::<Option<i32>, _>(index)?.map(i64::from)),
                        "INT8" => integer(row.try_get(index)?),
                        "BYTEA" => row
                            .try_get::<Option<Vec<u8>>, _>(index)?
                            .map(|bytes| Column::Bytes(bytes.into())),
                        _ => row
                            .try_get::<Option<String>, _>(index)?
                            .map(|text| Column::Bytes(text.into())),
                    };
                    Ok(column.unwrap_or(Column::Null))
                };
                let row = |row: &$sqlx::postgres::PgRow| {
                    let columns = (0..row.len()).map(|index| column(row, index));
                    columns.collect::<Result<_, _>>().map(Row)
                };
                found.iter().map(row).collect()
            }

            async fn begin(&mut self) -> Result<(), BoxError> {
                $sqlx::Executor::execute(self, $sqlx::raw_sql("begin")).await?;
                Ok(())
            }

            async fn commit(&mut self) -> Result<(), BoxError> {
                ensure_open!($sqlx, *self);
                // After a failed statement the server refuses the `select`, so the call fails. A commit alone
                // would roll back, and report success.
                end_with_echo!($sqlx, self, "select 'committed'; commit", "committed")
            }

            async fn rollback(&mut self) -> Result<(), BoxError> {
                end_with_echo!($sqlx, self, "rollback; select 'rolled back'", "rolled back")
            }

            async fn forget_statements(&mut self) -> Result<(), BoxError> {
                Ok($sqlx::Connection::clear_cached_statements(self).await?)
            }

            async fn nest_transactions(&mut self) -> Result<(), BoxError> {
                raise_count!($sqlx, *self);
                Ok(())
            }

            async fn execute_all(&mut self, statements: &[Step<'_>]) -> Result<(), BoxError> {
                execute_all!($sqlx, $text, self, statements);
                Ok(())
            }

            async fn begin_with(
                &mut self,
                statements: &[(&'static str, &[Value<'_>])],
            ) -> Result<Vec<u64>, BoxError> {
                let begin: [Step<'_>; 1] = [("begin", &[])];
                let all = [&begin, statements].concat();
                Ok(execute_all!($sqlx, $text, self, &all).split_off(1))
            }

            async fn commit_with(
                &mut self,
                statement: &'static str,
                values: &[Value<'_>],
            ) -> Result<(), BoxError> {
                // Outside of a transaction the statement would autocommit.
                ensure_open!($sqlx, *self);
                Sql::execute(self, statement, values).await?;
                end_with_echo!($sqlx, self, "select 'committed'; commit", "committed")
            }
        }
    };
}

#[cfg(feature = "sqlx")]
implement!(sqlx, sqlx::AssertSqlSafe);
#[cfg(feature = "sqlx08")]
implement!(sqlx08, std::convert::identity);
