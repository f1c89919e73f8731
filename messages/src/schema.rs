//! Creates tables in a service's database. A lock serialises processes that start together.

use std::sync::OnceLock;

use crate::sql::{BoxError, Dialect, Sql};
use crate::{dead_letters, inbox};

/// The advisory lock of a session that creates tables. Without it, `create table if not exists` fails on PostgreSQL if another session
/// creates the table at the same time.
pub(crate) const LOCK: &str = "pg_advisory_xact_lock(8388019482736612)";

static CONSUMER: Schema = Schema::new(|dialect| {
    inbox::create(dialect)
        .chain(dead_letters::create(dialect))
        .collect()
});

/// The tables of inboxes and dead letters, as SQL for a migration. Consumers look for them in the connection's `search_path`, or in its
/// database.
pub fn consumer_tables(dialect: Dialect) -> String {
    CONSUMER.migration(dialect)
}

/// Creates the tables of inboxes and dead letters that are missing. Several processes may call this concurrently.
///
/// # Errors
///
/// The role may not create tables: run [`consumer_tables`] as another role.
pub async fn create_consumer_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
    CONSUMER.create(sql).await
}

/// A group of tables.
pub struct Schema {
    statements: fn(Dialect) -> Vec<&'static str>,
    /// All statements for PostgreSQL, combined into one on first use.
    postgres: OnceLock<String>,
}

impl Schema {
    /// The tables that these statements create. The statements must succeed if the tables exist.
    pub const fn new(statements: fn(Dialect) -> Vec<&'static str>) -> Self {
        Self {
            statements,
            postgres: OnceLock::new(),
        }
    }

    /// The statements as SQL for a migration.
    pub fn migration(&self, dialect: Dialect) -> String {
        let statements = (self.statements)(dialect).into_iter();
        statements.map(|one| format!("{one};\n")).collect()
    }

    /// Creates the tables that are missing. On MariaDB this commits an open transaction.
    ///
    /// # Errors
    ///
    /// The role may not create them.
    pub async fn create(&'static self, sql: &mut impl Sql) -> Result<(), BoxError> {
        match sql.dialect() {
            Dialect::Postgres => {
                let make = || under_lock((self.statements)(Dialect::Postgres));
                sql.execute(self.postgres.get_or_init(make), &[]).await?;
            }
            Dialect::MariaDb => {
                for statement in (self.statements)(Dialect::MariaDb) {
                    sql.execute(statement, &[]).await?;
                }
            }
        }
        Ok(())
    }
}

/// Combines the statements into one for PostgreSQL, which holds a lock until the commit.
fn under_lock(statements: Vec<&str>) -> String {
    let statements: String = statements.into_iter().map(if_missing).collect();
    format!("do $create$ begin\nperform {LOCK};\n{statements}end $create$")
}

/// Skips `create index` if the index exists, because even then the statement waits for all transactions that have written to the table.
/// One of them may be a branch in doubt, which waits for the process that is starting.
fn if_missing(statement: &str) -> String {
    let index = statement.strip_prefix("create index if not exists ");
    match index.and_then(|rest| rest.split(' ').next()) {
        Some(index) => format!("if to_regclass('{index}') is null then {statement}; end if;\n"),
        None => format!("{statement};\n"),
    }
}
