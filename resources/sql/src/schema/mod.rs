//! The library's own tables in a service's database: their migrations, and the check that they are fit for
//! use.
//!
//! The tables come in groups that a service may use alone, such as [`OUTBOX`]. Each group has numbered `.sql`
//! files for each database in `migrations/`, whose readme explains their format. A file consists of *steps*,
//! and each step has a condition that shows whether the database has it already. [`Schema::create`] runs the
//! other steps, and then records the version in `unanimo_migrations`.
//!
//! So the catalog decides what runs, not the version table. This adopts tables that an earlier release or an
//! administrator has made without recording a version, needs no privilege and takes no lock if nothing is
//! missing, and resumes after a crash on MariaDB, whose DDL is not transactional. The version table tells a
//! process what the catalog cannot: whether it may use tables that a later release has migrated.
//!
//! A change to a table that branches write cannot get its lock while one of them is in doubt, and only the
//! starting process may be able to end that branch. Such a step may be *deferred*: a start tries it once and
//! goes on without it, and [`Schema::apply_deferred`] retries.
//!
//! [`check`] refuses tables that would silently lose or repeat work. [`prepare`] combines both, for those who
//! create their tables at their start. If an administrator has to act, the error has all the SQL.

mod catalog;
mod error;
mod inspection;
mod plan;
mod runner;
mod versions;

use std::fmt;
use std::sync::OnceLock;

pub use catalog::{Catalog, account};
pub use error::TableError;
pub(crate) use inspection::check_existing;
pub use inspection::{check, prepare};
use plan::Plan;

use crate::sql::{BoxError, Dialect, Sql};
use crate::version::OldestVersions;

/// The texts of a group's migrations for one database, the oldest first.
macro_rules! files {
    ($database:literal / $group:literal: $($file:literal),+) => {
        &[$(include_str!(concat!("../../migrations/", $database, "/", $group, "/", $file, ".sql"))),+]
    };
}

/// The marks of a participant's commits. On MariaDB also its reservations, and only with a data folder.
pub static BRANCHES: Schema = Schema::new(
    "branches",
    files!("postgres" / "branches": "001_tables"),
    files!("mariadb" / "branches": "001_tables"),
);

/// The journal of a participant without a data folder.
pub static JOURNAL: Schema = Schema::new(
    "journal",
    files!("postgres" / "journal": "001_tables", "002_buckets"),
    files!("mariadb" / "journal": "001_tables"),
);

/// A participant's reservations on PostgreSQL. On MariaDB they are part of [`BRANCHES`] or [`JOURNAL`].
pub static RESERVATIONS: Schema = Schema::new(
    "reservations",
    files!("postgres" / "reservations": "001_tables"),
    &[],
);

/// A participant's holds.
pub static HOLDS: Schema = Schema::new(
    "holds",
    files!("postgres" / "holds": "001_tables"),
    files!("mariadb" / "holds": "001_tables"),
);

/// The bindings of participants with a data folder.
pub static BINDINGS: Schema = Schema::new(
    "bindings",
    files!("postgres" / "bindings": "001_tables"),
    files!("mariadb" / "bindings": "001_tables"),
);

/// The claims and marks of an agent's tickets.
pub static TICKETS: Schema = Schema::new(
    "tickets",
    files!("postgres" / "tickets": "001_tables"),
    files!("mariadb" / "tickets": "001_tables"),
);

/// The outbox.
pub static OUTBOX: Schema = Schema::new(
    "outbox",
    files!("postgres" / "outbox": "001_tables", "002_keys", "003_headers"),
    files!("mariadb" / "outbox": "001_tables", "002_keys", "003_headers"),
);

/// The inboxes, offsets and dead letters of consumers.
pub static CONSUMER: Schema = Schema::new(
    "consumer",
    files!("postgres" / "consumer": "001_tables", "002_headers"),
    files!("mariadb" / "consumer": "001_tables", "002_headers"),
)
.since(OldestVersions::CONSUMER);

/// Sagas.
pub static SAGAS: Schema = Schema::new(
    "sagas",
    files!("postgres" / "sagas": "001_tables"),
    files!("mariadb" / "sagas": "001_tables"),
)
.since(OldestVersions::SAGAS);

/// The idempotency keys of HTTP requests, and their responses.
pub static HTTP: Schema = Schema::new(
    "http",
    files!("postgres" / "http": "001_tables"),
    files!("mariadb" / "http": "001_tables"),
)
.since(OldestVersions::HTTP);

/// All groups that a participant may use.
pub static PARTICIPANT: [&Schema; 5] = [&BRANCHES, &JOURNAL, &RESERVATIONS, &HOLDS, &BINDINGS];

/// The [script](Schema::script) of all groups that a participant may use.
pub fn participant_script(dialect: Dialect) -> String {
    PARTICIPANT.iter().map(|group| group.script(dialect)).collect()
}

/// A group of tables, with its migrations.
pub struct Schema {
    /// The group's name in the version table.
    name: &'static str,
    /// The oldest servers on which the code that uses these tables works.
    pub(crate) oldest: OldestVersions,
    postgres: (&'static [&'static str], OnceLock<Plan>),
    mariadb: (&'static [&'static str], OnceLock<Plan>),
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Schema {
    const fn new(
        name: &'static str,
        postgres: &'static [&'static str],
        mariadb: &'static [&'static str],
    ) -> Self {
        Self {
            name,
            oldest: OldestVersions::PARTICIPANT,
            postgres: (postgres, OnceLock::new()),
            mariadb: (mariadb, OnceLock::new()),
        }
    }

    const fn since(mut self, oldest: OldestVersions) -> Self {
        self.oldest = oldest;
        self
    }

    fn plan(&self, dialect: Dialect) -> &Plan {
        let (files, plan) = match dialect {
            Dialect::Postgres => &self.postgres,
            Dialect::MariaDb => &self.mariadb,
        };
        plan.get_or_init(|| Plan::new(dialect, self.name, files))
    }

    /// The statements of all migrations, and those that record the version. They may run again, and on the
    /// tables of any earlier release.
    pub fn statements(&'static self, dialect: Dialect) -> impl Iterator<Item = &'static str> {
        let plan = self.plan(dialect);
        let steps = plan.steps.iter().flat_map(|step| &step.script);
        steps.chain(&plan.versions.script).map(String::as_str)
    }

    /// The [statements](Self::statements) as one script, for an administrator.
    pub fn script(&'static self, dialect: Dialect) -> String {
        self.statements(dialect).map(|one| format!("{one};\n")).collect()
    }

    /// Applies the migrations that the database lacks. Several processes may call this concurrently. On
    /// PostgreSQL a table is missing only if no schema in the `search_path` has it. On MariaDB this commits
    /// an open transaction.
    ///
    /// # Errors
    ///
    /// The role may not apply a missing migration, or the tables are [too new](TableError::Newer) or [in
    /// use](TableError::InUse).
    pub async fn create(&'static self, sql: &mut impl Sql) -> Result<(), BoxError> {
        runner::run(sql, self.plan(sql.dialect()))
            .await
            .map_err(|error| match error {
                // Callers may downcast to their driver's error.
                TableError::Query(error) => error,
                refusal => refusal.into(),
            })
    }

    /// Tries once more the steps that [`create`](Self::create) may have deferred. Returns the SQL of those
    /// that are still missing.
    ///
    /// # Errors
    ///
    /// The catalog cannot be read.
    pub async fn apply_deferred(&'static self, sql: &mut impl Sql) -> Result<Option<String>, BoxError> {
        runner::run_deferred(sql, self.plan(sql.dialect())).await
    }
}
