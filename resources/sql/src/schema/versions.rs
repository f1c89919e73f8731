//! The version table, `unanimo_migrations`.
//!
//! It lives beside the tables that it describes: in their database on MariaDB, and in their schema on
//! PostgreSQL, whichever other schemas the `search_path` has. A missing or unreadable version table counts as
//! empty, because an administrator may have made the other tables for a release that had none.

use super::error::TableError;
use super::plan::{LOCK, parse, probe};
use crate::sql::{BoxError, Dialect, Sql, Value};

pub(super) const TABLE: &str = "unanimo_migrations";

const POSTGRES: &str = include_str!("../../migrations/postgres/versions.sql");
const MARIADB: &str = include_str!("../../migrations/mariadb/versions.sql");

/// Whether the user may read the version table.
const MARIADB_IS_READABLE: &str = "select 1 into @unanimo_found from information_schema.columns where table_schema = database() \
     and table_name = 'unanimo_migrations' and privileges like '%select%' limit 1";

/// The rows of one group of tables.
pub(super) struct Versions {
    dialect: Dialect,
    group: &'static str,
    /// The number of the last migration that this process knows.
    latest: usize,
    /// The statements that create the version table and record all known migrations, for an administrator.
    pub(super) script: Vec<String>,
    /// The same for the runner.
    record: Vec<String>,
    /// Probes whether the group has a row with at least this `version` and `min_version`.
    find: String,
}

impl Versions {
    /// `first_table` locates the group's schema.
    pub(super) fn new(dialect: Dialect, group: &'static str, latest: usize, first_table: &str) -> Self {
        let (script, record, find) = match dialect {
            Dialect::Postgres => for_postgres(group, latest, first_table),
            Dialect::MariaDb => for_mariadb(group, latest),
        };
        Self {
            dialect,
            group,
            latest,
            // A group may have no tables on one database.
            script: if latest == 0 { Vec::new() } else { script },
            record,
            find,
        }
    }

    /// Refuses tables with a migration that processes which know no more than this one must not use.
    pub(super) async fn check(&'static self, sql: &mut impl Sql) -> Result<(), TableError> {
        let (group, version) = (self.group, self.latest);
        match self.has_row(sql, 0, version + 1).await? {
            true => Err(TableError::Newer { group, version }),
            false => Ok(()),
        }
    }

    /// Records the known migrations, if that is possible at once. The tables work without these rows, so
    /// neither a missing privilege nor the lock of a backup may fail a start.
    pub(super) async fn record(&'static self, sql: &mut impl Sql) -> Result<(), BoxError> {
        if self.latest == 0 || self.has_row(sql, self.latest, 0).await? {
            return Ok(());
        }
        for statement in &self.record {
            match (sql.execute(statement, &[]).await, self.dialect) {
                (Ok(_), _) => {}
                // The block ignores refusals itself, because an error would abort the caller's transaction.
                (Err(error), Dialect::Postgres) => return Err(error),
                // If the connection is lost, the runner's last statement fails.
                (Err(error), Dialect::MariaDb) => {
                    tracing::debug!(group = self.group, %error, "version of the tables not recorded");
                }
            }
        }
        Ok(())
    }

    async fn has_row(
        &'static self,
        sql: &mut impl Sql,
        version: usize,
        min_version: usize,
    ) -> Result<bool, BoxError> {
        if self.dialect == Dialect::MariaDb && sql.execute(MARIADB_IS_READABLE, &[]).await? == 0 {
            return Ok(false);
        }
        let values = [
            Value::Integer(version.try_into()?),
            Value::Integer(min_version.try_into()?),
        ];
        Ok(sql.execute(&self.find, &values).await? > 0)
    }
}

fn statements(file: &'static str) -> Vec<String> {
    parse(file).into_iter().flat_map(|step| step.statements).collect()
}

fn for_postgres(group: &str, latest: usize, first_table: &str) -> (Vec<String>, Vec<String>, String) {
    let schema = format!(
        "coalesce((select relnamespace from pg_class where oid = to_regclass('{first_table}')), \
         (select oid from pg_namespace where nspname = current_schema()))"
    );
    let mut script = statements(POSTGRES);
    let create = script.join(";\n");
    let insert = format!(
        "insert into {TABLE} (table_group, version) select '{group}', generate_series(1, {latest}) \
         except select table_group, version from {TABLE}"
    );
    // A logical subscriber stalls at the first row of a table that it lacks, so a table that a publication
    // would carry is left to the administrator. An exception also restores the settings.
    let record = format!(
        "do $migration$ declare path text := current_setting('search_path'); timeout text := current_setting('lock_timeout'); begin \
         perform set_config('search_path', {schema}::regnamespace::text, true); set local lock_timeout = '1s'; perform {LOCK}; \
         if to_regclass('{TABLE}') is null then\n{create};\n\
         if exists (select from pg_publication_tables where schemaname = current_schema() and tablename = '{TABLE}') then \
         raise 'published'; end if; end if;\n{insert};\n\
         perform set_config('search_path', path, true), set_config('lock_timeout', timeout, true); \
         exception when others then null; end $migration$"
    );
    script.push(insert);
    // `query_to_xml` runs a query whose table is known only at run time. Its result is empty if the query has
    // no rows.
    let find = format!(
        "select from pg_class where relname = '{TABLE}' and relnamespace = {schema} \
         and case when relname = '{TABLE}' and relnamespace = {schema} and has_table_privilege(oid, 'select') then query_to_xml(format(\
         'select from %s where table_group = ''{group}'' and version >= %s and min_version >= %s', oid::regclass, $1::bigint, $2::bigint), \
         false, true, '')::text <> '' end"
    );
    (script, vec![record], find)
}

fn for_mariadb(group: &str, latest: usize) -> (Vec<String>, Vec<String>, String) {
    let rows: Vec<String> = (1..=latest)
        .map(|version| format!("('{group}', {version})"))
        .collect();
    let mut script = statements(MARIADB);
    script.push(format!(
        "insert ignore into {TABLE} (table_group, version) values {}",
        rows.join(", ")
    ));
    let mut record = vec!["set lock_wait_timeout = 1, innodb_lock_wait_timeout = 1".to_owned()];
    record.extend(script.iter().cloned());
    let condition = format!(
        "exists (select 1 from {TABLE} where table_group = '{group}' and version >= ? and min_version >= ?)"
    );
    (script, record, probe(Dialect::MariaDb, &condition))
}
