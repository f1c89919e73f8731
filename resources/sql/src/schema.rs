//! Creates tables in a service's database. A lock serialises processes that start together.

use std::sync::OnceLock;

use crate::sql::{BoxError, Dialect, Sql};

/// The advisory lock of a session that creates tables. Without it, `create table if not exists` fails on PostgreSQL if another session
/// creates the table at the same time.
pub const LOCK: &str = "pg_advisory_xact_lock(8388019482736612)";

const CREATE_TABLE: &str = "create table if not exists ";

/// Serialises the processes that create tables in one database: on MySQL they would deadlock, even with `if not exists`.
const MARIADB_LOCK: &str = "do get_lock(concat('unanimo_tables/', crc32(database())), 60)";
const MARIADB_UNLOCK: &str = "do release_lock(concat('unanimo_tables/', crc32(database())))";

/// A group of tables.
pub struct Schema {
    statements: fn(Dialect) -> Vec<&'static str>,
    /// All statements for PostgreSQL, combined into one on first use.
    postgres: OnceLock<String>,
    /// A statement for MariaDB that inserts rows, and its [probe](Self::probe).
    seed: Option<(&'static str, &'static str)>,
    /// The [probe](Self::probe) of each statement for MariaDB.
    mariadb_probes: OnceLock<Vec<Option<String>>>,
}

impl Schema {
    /// The tables that these statements create. The statements must succeed if the tables exist.
    pub const fn new(statements: fn(Dialect) -> Vec<&'static str>) -> Self {
        Self {
            statements,
            postgres: OnceLock::new(),
            seed: None,
            mariadb_probes: OnceLock::new(),
        }
    }

    /// Declares a MariaDB statement that inserts initial rows. It is skipped if `probe` reports an affected row, because it would wait for
    /// the locks of existing rows.
    pub const fn with_seed(mut self, statement: &'static str, probe: &'static str) -> Self {
        self.seed = Some((statement, probe));
        self
    }

    /// The statements as SQL for a migration.
    pub fn migration(&self, dialect: Dialect) -> String {
        let statements = (self.statements)(dialect).into_iter();
        statements.map(|one| format!("{one};\n")).collect()
    }

    /// Creates the tables that are missing. On PostgreSQL a table is missing only if no schema in the `search_path` has it. On MariaDB this
    /// commits an open transaction.
    ///
    /// # Errors
    ///
    /// A table is missing, and the role may not create it.
    pub async fn create(&'static self, sql: &mut impl Sql) -> Result<(), BoxError> {
        match sql.dialect() {
            Dialect::Postgres => {
                let make = || under_lock((self.statements)(Dialect::Postgres));
                sql.execute(self.postgres.get_or_init(make), &[]).await?;
            }
            Dialect::MariaDb => {
                let statements = (self.statements)(Dialect::MariaDb);
                let make = || statements.iter().map(|statement| self.probe(statement)).collect();
                let probes = self.mariadb_probes.get_or_init(make);
                for (statement, probe) in statements.into_iter().zip(probes) {
                    if self.seed.is_some_and(|(seed, _)| seed == statement) {
                        // A serializable session without autocommit would lock the rows that the probe reads.
                        sql.execute("commit and no chain no release", &[]).await?;
                        sql.execute("set transaction isolation level read committed", &[])
                            .await?;
                    }
                    if let Some(probe) = probe
                        && sql.execute(probe, &[]).await? > 0
                    {
                        continue;
                    }
                    sql.execute(MARIADB_LOCK, &[]).await?;
                    let executed = sql.execute(statement, &[]).await;
                    executed.and(sql.execute(MARIADB_UNLOCK, &[]).await)?;
                }
                sql.execute("commit and no chain no release", &[]).await?;
            }
        }
        Ok(())
    }

    /// A query for MariaDB that reports an affected row if the statement can be skipped. Skipping matters because, as on PostgreSQL,
    /// `create table` requires the privilege to create a table even if the table exists.
    fn probe(&self, statement: &str) -> Option<String> {
        if let Some((_, probe)) = self.seed.filter(|(seed, _)| *seed == statement) {
            return Some(probe.to_owned());
        }
        let table = name_after(CREATE_TABLE, statement)?;
        Some(format!(
            "select 1 into @unanimo_found from information_schema.tables where table_schema = database() and table_name = '{table}' limit 1"
        ))
    }
}

/// Combines the statements into one for PostgreSQL, which holds a lock until the commit.
fn under_lock(statements: Vec<&str>) -> String {
    let statements: String = statements.into_iter().map(if_missing).collect();
    format!("do $create$ begin\nperform {LOCK};\n{statements}end $create$")
}

/// Skips the creation of a table or an index that exists, because even then `create table` requires the CREATE privilege, and `create
/// index` waits for all transactions that have written to the table. One of them may be a branch in doubt, which waits for the process
/// that is starting.
fn if_missing(statement: &str) -> String {
    match name_after(CREATE_TABLE, statement).or_else(|| name_after("create index if not exists ", statement))
    {
        Some(name) => format!("if to_regclass('{name}') is null then {statement}; end if;\n"),
        None => format!("{statement};\n"),
    }
}

fn name_after<'a>(prefix: &str, statement: &'a str) -> Option<&'a str> {
    statement.strip_prefix(prefix)?.split(' ').next()
}
