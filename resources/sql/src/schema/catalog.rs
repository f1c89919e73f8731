//! Reads what the server's catalog says of the library's tables, and of the session's role.

use std::collections::HashMap;

use crate::database::Connection;
use crate::sql::{BoxError, Dialect, Sql};

/// Each query returns a table's name, its schema, and some of its [properties](Table::has), separated by
/// commas.
const POSTGRES: [&str; 1] = [
    "select relname::text, relnamespace::regnamespace::text, concat_ws(',', \
     (select string_agg(one, ',') from unnest('{select,insert,update,delete}'::text[]) one where has_table_privilege(class.oid, one)), \
     (select 'key' from pg_index where indrelid = class.oid and indisunique and indisvalid limit 1), \
     case when relkind = 'p' or exists (select from pg_inherits where inhparent = class.oid) then 'partitioned' end, \
     case when row_security_active(class.oid) and not exists (select from pg_policy where polrelid = class.oid) then 'hidden' end, \
     case when relpersistence <> 'p' then 'volatile' end) \
     from pg_class class where relname like 'unanimo%' and relkind not in ('i', 'I', 'S') and pg_table_is_visible(class.oid)",
];

/// Separate queries, because the server opens all its databases for a join of these views. The limits
/// override `sql_select_limit`.
const MARIADB: [&str; 3] = [
    "select table_name, table_schema, concat_ws(',', if(engine <> 'InnoDB', 'volatile', null), \
     if(create_options like '%partitioned%', 'partitioned', null)) from information_schema.tables \
     where table_schema = database() and table_name like 'unanimo%' limit 10000",
    "select table_name, table_schema, 'key' from information_schema.statistics \
     where table_schema = database() and table_name like 'unanimo%' and non_unique = 0 limit 10000",
    "select table_name, table_schema, privileges from information_schema.columns \
     where table_schema = database() and table_name like 'unanimo%' and ordinal_position = 1 limit 10000",
];

const POSTGRES_SESSION: &str = "select current_user::text, quote_ident(current_user), current_database()::text, \
     quote_ident(current_schema()), current_setting('search_path')";

const MARIADB_SESSION: &str = "select current_user(), database()";

/// A connection that can read the catalog. Unlike a [`Connection`], it may be borrowed.
pub trait Catalog: Sql {
    /// Runs a query without parameters whose columns are texts. Null becomes the empty text.
    fn texts(
        &mut self,
        query: &'static str,
    ) -> impl Future<Output = Result<Vec<Vec<String>>, BoxError>> + Send;
}

impl<C: Connection> Catalog for C {
    async fn texts(&mut self, query: &'static str) -> Result<Vec<Vec<String>>, BoxError> {
        let rows = self.query(query, &[]).await?.into_iter();
        Ok(rows
            .map(|row| {
                let columns = 0..row.0.len();
                columns.map(|index| row.text(index).unwrap_or_default()).collect()
            })
            .collect())
    }
}

/// Prepares no named statement, so it works behind a pooler.
#[cfg(feature = "tokio-postgres")]
impl Catalog for &tokio_postgres::Client {
    async fn texts(&mut self, query: &'static str) -> Result<Vec<Vec<String>>, BoxError> {
        let text = |row: &tokio_postgres::Row, index| row.try_get::<_, Option<String>>(index);
        let mut rows = Vec::new();
        for row in self.query_typed(query, &[]).await? {
            let columns = (0..row.len()).map(|index| text(&row, index).map(Option::unwrap_or_default));
            rows.push(columns.collect::<Result<_, _>>()?);
        }
        Ok(rows)
    }
}

#[cfg(feature = "mysql_async")]
impl Catalog for mysql_async::Conn {
    async fn texts(&mut self, query: &'static str) -> Result<Vec<Vec<String>>, BoxError> {
        let rows: Vec<mysql_async::Row> = mysql_async::prelude::Queryable::query(self, query).await?;
        let text = |value| match value {
            mysql_async::Value::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            _ => String::new(),
        };
        let columns = |row: mysql_async::Row| row.unwrap().into_iter().map(text).collect();
        Ok(rows.into_iter().map(columns).collect())
    }
}

/// Whether the server has refused a statement for lack of a privilege.
pub(super) fn is_denied(error: &BoxError) -> bool {
    #[cfg(feature = "tokio-postgres")]
    if let Some(error) = error.downcast_ref::<tokio_postgres::Error>() {
        return error.code() == Some(&tokio_postgres::error::SqlState::INSUFFICIENT_PRIVILEGE);
    }
    #[cfg(feature = "mysql_async")]
    if let Some(mysql_async::Error::Server(error)) = error.downcast_ref() {
        // The privilege is that for a database, a table or a column.
        return [1044, 1142, 1143].contains(&error.code);
    }
    let _ = error;
    false
}

/// A table that the session finds by its name.
pub(super) struct Table {
    /// Quoted on PostgreSQL.
    pub(super) schema: String,
    properties: Vec<String>,
}

impl Table {
    /// Whether the table has a unique `key`; is `partitioned`, `hidden` by row-level security, or `volatile`;
    /// or grants this privilege. MariaDB's catalog does not show the privilege to delete.
    pub(super) fn has(&self, property: &str) -> bool {
        self.properties.iter().any(|one| one == property)
    }
}

/// Reads the library's tables, by name. MariaDB omits those on which the user has no privilege.
pub(super) async fn read_tables(sql: &mut impl Catalog) -> Result<HashMap<String, Table>, BoxError> {
    let queries: &[&'static str] = match sql.dialect() {
        Dialect::Postgres => &POSTGRES,
        Dialect::MariaDb => &MARIADB,
    };
    let mut tables: HashMap<String, Table> = HashMap::new();
    for (index, query) in queries.iter().enumerate() {
        for row in sql.texts(query).await? {
            let [name, schema, properties] = columns(row);
            // A table that another process creates between the queries counts as missing, because its
            // properties are incomplete.
            if index == 0 {
                let properties = Vec::new();
                tables.insert(name.clone(), Table { schema, properties });
            }
            if let Some(table) = tables.get_mut(&name) {
                table.properties.extend(properties.split(',').map(str::to_owned));
            }
        }
    }
    Ok(tables)
}

/// Who and where a session is, for the remedy in an error.
pub(super) struct Session {
    pub(super) role: String,
    /// The role as a `grant` names it.
    pub(super) grantee: String,
    pub(super) database: String,
    /// Where new tables go, quoted on PostgreSQL. Empty if the role may use no schema of its `search_path`.
    pub(super) schema: String,
    pub(super) search_path: String,
}

pub(super) async fn read_session(sql: &mut impl Catalog) -> Result<Session, BoxError> {
    if sql.dialect() == Dialect::Postgres {
        let row = sql.texts(POSTGRES_SESSION).await?.pop();
        let [role, grantee, database, schema, search_path] = columns(row.unwrap_or_default());
        return Ok(Session {
            role,
            grantee,
            database,
            schema,
            search_path,
        });
    }
    let row = sql.texts(MARIADB_SESSION).await?.pop();
    let [role, database] = columns(row.unwrap_or_default());
    Ok(Session {
        grantee: account(&role),
        role,
        schema: database.clone(),
        database,
        search_path: String::new(),
    })
}

/// The result of MariaDB's `current_user()`, as `grant` takes it.
pub fn account(user: &str) -> String {
    let (name, host) = user.rsplit_once('@').unwrap_or((user, "%"));
    format!("'{}'@'{host}'", name.replace('\'', "''"))
}

fn columns<const N: usize>(row: Vec<String>) -> [String; N] {
    let mut row = row.into_iter();
    std::array::from_fn(|_| row.next().unwrap_or_default())
}
