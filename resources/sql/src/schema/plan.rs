//! Reads the migration files of a group of tables, and derives the statements that apply and check them.

use std::mem::take;

use super::versions::Versions;
use crate::sql::Dialect;

/// The advisory lock of a PostgreSQL transaction that changes tables. Earlier releases take it, too.
pub(super) const LOCK: &str = "pg_advisory_xact_lock(8388019482736612)";

/// How long a change to an existing table waits for its lock. All other statements on the table queue behind
/// it.
const LOCK_TIMEOUT: &str = "100ms";

const CREATE_TABLE: &str = "create table if not exists ";

/// The privileges that a table needs, unless its file names fewer.
pub(super) const ALL_PRIVILEGES: &str = "select, insert, update, delete";

/// The migrations of a group of tables for one database.
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    pub(super) versions: Versions,
}

/// Statements that are applied or skipped together.
pub(super) struct Step {
    /// The table that the step creates or changes.
    pub(super) table: &'static str,
    pub(super) kind: StepKind,
    /// The statements, for an administrator.
    pub(super) script: Vec<String>,
    /// A [`probe`] of whether the database has this step.
    pub(super) is_applied: String,
    /// The statements, for the runner.
    pub(super) apply: Vec<String>,
    /// A statement for MariaDB that does nothing, but needs the privilege to delete from the table.
    pub(super) try_delete: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepKind {
    /// Creates a table and its indexes.
    Create(Demands),
    /// Changes a table, unless this SQL condition holds.
    Change { unless: &'static str },
    /// A change that the library works without, so that no start waits for it or fails on it.
    Deferrable { unless: &'static str },
}

/// What the check demands of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Demands {
    pub(super) privileges: &'static str,
    pub(super) may_be_partitioned: bool,
}

impl Default for Demands {
    fn default() -> Self {
        Self {
            privileges: ALL_PRIVILEGES,
            may_be_partitioned: false,
        }
    }
}

impl Plan {
    pub(super) fn new(dialect: Dialect, group: &'static str, files: &[&'static str]) -> Self {
        let sources = files.iter().flat_map(|file| parse(file));
        let steps: Vec<Step> = sources.map(|source| Step::new(dialect, source)).collect();
        let first_table = steps.first().map_or("", |step| step.table);
        Self {
            versions: Versions::new(dialect, group, files.len(), first_table),
            steps,
        }
    }
}

/// A statement that reports one row if the condition holds, and none otherwise. [`Sql`](crate::Sql) returns
/// no values, but it counts rows.
pub(super) fn probe(dialect: Dialect, condition: &str) -> String {
    match dialect {
        Dialect::Postgres => format!("select where {condition}"),
        Dialect::MariaDb => format!("select 1 into @unanimo_found from dual where {condition} limit 1"),
    }
}

impl Step {
    fn new(dialect: Dialect, source: Source) -> Self {
        let Source {
            table,
            kind,
            statements,
        } = source;
        let condition = match (kind, dialect) {
            (StepKind::Change { unless } | StepKind::Deferrable { unless }, _) => unless.to_owned(),
            (StepKind::Create(_), Dialect::Postgres) => format!("to_regclass('{table}') is not null"),
            (StepKind::Create(_), Dialect::MariaDb) => format!(
                "exists (select 1 from information_schema.tables where table_schema = database() and table_name = '{table}')"
            ),
        };
        let body = statements.join(";\n");
        let (script, apply) = match (kind, dialect) {
            (_, Dialect::MariaDb) => (statements.clone(), statements),
            // Without `if not exists`, a table that another process has just created also skips the indexes.
            // `create index` would wait for all transactions that have written to the table, and one may be a
            // branch in doubt that waits for this process.
            (StepKind::Create(_), Dialect::Postgres) => {
                let create = body.replacen(CREATE_TABLE, "create table ", 1);
                let apply = format!(
                    "do $migration$ begin perform {LOCK};\n{create};\n\
                     exception when duplicate_table or duplicate_object or unique_violation then null; end $migration$"
                );
                (statements, vec![apply])
            }
            // The condition is read again under the table's lock, because another process may have applied
            // the step meanwhile.
            (StepKind::Change { .. }, Dialect::Postgres) => {
                let apply = format!(
                    "do $migration$ declare timeout text := current_setting('lock_timeout'); begin \
                     set local lock_timeout = '{LOCK_TIMEOUT}'; lock table {table}; if not ({condition}) then\n{body};\nend if; \
                     perform set_config('lock_timeout', timeout, true); exception when lock_not_available then null; end $migration$"
                );
                (with_lock_timeout(statements), vec![apply])
            }
            // Has no `lock table`, so that a role which may not change the table makes nobody wait. An error
            // would abort the caller's transaction.
            (StepKind::Deferrable { .. }, Dialect::Postgres) => {
                let apply = format!(
                    "do $migration$ declare timeout text := current_setting('lock_timeout'); begin \
                     set local lock_timeout = '{LOCK_TIMEOUT}';\n{body};\n\
                     perform set_config('lock_timeout', timeout, true); exception when others then null; end $migration$"
                );
                (with_lock_timeout(statements), vec![apply])
            }
        };
        Self {
            table,
            kind,
            script,
            is_applied: probe(dialect, &condition),
            apply,
            try_delete: format!("explain delete from {table} where false limit 1"),
        }
    }
}

/// The statements of a change on PostgreSQL, for an administrator.
fn with_lock_timeout(mut statements: Vec<String>) -> Vec<String> {
    statements.insert(0, format!("set lock_timeout = '{LOCK_TIMEOUT}'"));
    statements.push("reset lock_timeout".to_owned());
    statements
}

/// A step as its file has it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Source {
    table: &'static str,
    kind: StepKind,
    pub(super) statements: Vec<String>,
}

/// Splits a file into steps, without its comments. A step begins with `create table`, or with the directive
/// `-- unless:`.
pub(super) fn parse(file: &'static str) -> Vec<Source> {
    let mut steps: Vec<Source> = Vec::new();
    let (mut demands, mut changed_table, mut statement) = (Demands::default(), "", Vec::new());
    let mut is_deferrable = false;
    for line in file.lines().filter(|line| !line.is_empty()) {
        let mut begin = |table, kind| {
            steps.push(Source {
                table,
                kind,
                statements: Vec::new(),
            });
        };
        if let Some(listed) = line.strip_prefix("-- needs: ") {
            demands.privileges = listed;
        } else if line == "-- may be partitioned" {
            demands.may_be_partitioned = true;
        } else if line == "-- may be deferred" {
            is_deferrable = true;
        } else if let Some(table) = line.strip_prefix("-- changes: ") {
            changed_table = table;
        } else if let Some(unless) = line.strip_prefix("-- unless: ") {
            match take(&mut is_deferrable) {
                true => begin(changed_table, StepKind::Deferrable { unless }),
                false => begin(changed_table, StepKind::Change { unless }),
            }
        } else if let Some((table, _)) = line
            .strip_prefix(CREATE_TABLE)
            .and_then(|rest| rest.split_once(' '))
        {
            begin(table, StepKind::Create(take(&mut demands)));
        }
        if line.starts_with("--") {
            continue;
        }
        statement.push(line.trim_end_matches(';'));
        if line.ends_with(';')
            && let Some(step) = steps.last_mut()
        {
            step.statements.push(statement.join("\n"));
            statement.clear();
        }
    }
    steps
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::schema::{CONSUMER, HTTP, OUTBOX, PARTICIPANT, SAGAS};

    #[test]
    fn a_file_is_split_into_steps() {
        let file = "-- Prose; more.\n-- needs: select\ncreate table if not exists a (\n    x int\n);\ncreate index if not exists i on a (x);\n\n\
                    create table if not exists b (x int);\n-- changes: a\n-- unless: true\nalter table a add y int;\n";
        let source = |table, kind, statements: &[&str]| Source {
            table,
            kind,
            statements: statements.iter().map(|&one| one.to_owned()).collect(),
        };
        let create = |privileges| {
            StepKind::Create(Demands {
                privileges,
                ..Demands::default()
            })
        };
        let first = [
            "create table if not exists a (\n    x int\n)",
            "create index if not exists i on a (x)",
        ];
        let change = StepKind::Change { unless: "true" };
        let expected = [
            source("a", create("select"), &first),
            source(
                "b",
                create(ALL_PRIVILEGES),
                &["create table if not exists b (x int)"],
            ),
            source("a", change, &["alter table a add y int"]),
        ];
        assert_eq!(parse(file), expected);
    }

    /// A statement outside a step would never run on existing tables.
    #[test]
    fn every_file_is_listed_in_order_and_every_statement_is_in_a_step() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("migrations");
        for schema in PARTICIPANT.into_iter().chain([&OUTBOX, &CONSUMER, &SAGAS, &HTTP]) {
            for (database, files) in [("postgres", schema.postgres.0), ("mariadb", schema.mariadb.0)] {
                let entries = fs::read_dir(root.join(database).join(schema.name));
                let entries = entries.into_iter().flatten();
                let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
                paths.sort();
                assert_eq!(paths.len(), files.len(), "{database}/{}", schema.name);
                for ((number, path), file) in (1..).zip(&paths).zip(files) {
                    let name = path.file_name().unwrap().to_str().unwrap();
                    assert!(name.starts_with(&format!("{number:03}_")), "{path:?}");
                    assert_eq!(fs::read_to_string(path).unwrap(), *file, "{path:?}");
                    let steps = parse(file);
                    let statements: Vec<&str> = steps
                        .iter()
                        .flat_map(|step| &step.statements)
                        .flat_map(|statement| statement.lines())
                        .collect();
                    let lines = file
                        .lines()
                        .filter(|line| !line.is_empty() && !line.starts_with("--"));
                    assert!(
                        lines.map(|line| line.trim_end_matches(';')).eq(statements),
                        "{path:?}"
                    );
                    for step in steps {
                        assert!(step.table.starts_with("unanimo_"), "{path:?}");
                        if let StepKind::Create(_) = step.kind {
                            assert!(step.statements[0].starts_with(CREATE_TABLE), "{path:?}");
                            let is_index = |one: &String| one.starts_with("create index if not exists ");
                            assert!(step.statements[1..].iter().all(is_index), "{path:?}");
                        }
                    }
                }
            }
        }
    }
}
