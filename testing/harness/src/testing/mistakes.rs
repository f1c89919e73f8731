//! What ordinary code does on a lent connection. The tests of the SQL layer, and of each of its users, run
//! all of it.

#![allow(clippy::unwrap_used, reason = "only tests call this, and a panic fails them")]

use unanimo_sql::{Connection, Dialect, Sql};

/// A statement whose effect a test counts.
pub const EFFECT: &str = "insert into moves values (1)";
/// Counts the effects.
pub const MOVES: &str = "select count(*) from moves";

/// The table of the effects, and a tenant with a role and a table of the same name. Roles belong to the
/// server, so its name is the database's.
pub fn set_up(dialect: Dialect, database: &str) -> String {
    let columns = "(amount bigint check (amount > 0), mail varchar(40) unique)";
    let moves = format!("create table moves (amount bigint); create table cards {columns}");
    match dialect {
        Dialect::Postgres => format!(
            "{moves}; create schema tenant; create table tenant.moves (amount bigint); create role {database}"
        ),
        Dialect::MariaDb => format!("{moves}; create role {database}; grant {database} to current_user"),
    }
}

/// Code that ends its transaction after an [`EFFECT`], ignores all errors, and reports success.
pub struct Ending {
    /// What the code sends after the effect.
    pub statements: &'static [&'static str],
    /// Whether the server commits that first effect, which only MariaDB and MySQL do.
    pub commits: bool,
}

/// The ways to end a transaction on this database.
pub fn endings(dialect: Dialect) -> Vec<Ending> {
    let is_mariadb = dialect == Dialect::MariaDb;
    let last: &[&str] = match dialect {
        Dialect::Postgres => &["select 1 / 0", EFFECT],
        Dialect::MariaDb => &["truncate cards", EFFECT],
    };
    // MySQL lets a transaction that begins within the lent one write, too. Its caller's work is set aside
    // anyway.
    let helper: &[&str] = match dialect {
        Dialect::Postgres => &["begin", EFFECT, "commit", EFFECT],
        Dialect::MariaDb => &["begin", "delete from cards", "commit", EFFECT],
    };
    let all: [(&[&str], bool); 6] = [
        (&["commit"], is_mariadb),
        (helper, is_mariadb),
        (&["begin", EFFECT, "rollback"], is_mariadb),
        (&["rollback", EFFECT], false),
        (&["rollback", "begin", EFFECT, "commit"], false),
        (last, is_mariadb),
    ];
    all.map(|(statements, commits)| Ending { statements, commits })
        .into()
}

impl Ending {
    /// Runs the effect, and then the statements.
    pub async fn run(&self, sql: &mut impl Sql) {
        sql.execute(EFFECT, &[]).await.unwrap();
        for statement in self.statements {
            let _ = sql.execute(statement, &[]).await;
        }
    }
}

/// Describes the session, stores an [`EFFECT`], and then switches the session to a tenant.
pub async fn serve_tenant(sql: &mut impl Connection, database: &str) -> String {
    let (describe, switch): (_, &[&str]) = match sql.dialect() {
        Dialect::Postgres => (
            "select concat_ws(' ', current_user, current_setting('search_path'), nullif(current_setting('app.tenant', true), ''), \
             current_setting('timezone'), to_regclass('pg_temp.moves'), \
             (select count(*) from pg_locks where locktype = 'advisory' and objid = 7 and pid = pg_backend_pid()))",
            &[
                "create temporary table moves (amount bigint)",
                "select pg_advisory_lock_shared(7)",
                "set search_path = tenant",
                "set app.tenant = 'ann'",
                "set timezone = 'Asia/Tokyo'",
            ],
        ),
        Dialect::MariaDb => (
            "select concat_ws(' ', current_role(), database(), @tenant, @@time_zone, @@foreign_key_checks, \
             is_used_lock(concat('tenant', connection_id())))",
            &[
                "create temporary table moves (amount bigint)",
                "do get_lock(concat('tenant', connection_id()), 0), @tenant := 'ann'",
                "set time_zone = '+09:00', foreign_key_checks = 0",
                "use mysql",
            ],
        ),
    };
    let session = sql.query(describe, &[]).await.unwrap()[0].text(0).unwrap();
    let role: &str = format!("set role {database}").leak();
    for statement in [EFFECT].iter().chain(switch).chain([&role]) {
        sql.execute(statement, &[]).await.unwrap();
    }
    session
}

/// Statements whose errors quote [`SECRET`], each with what the error may name instead.
pub fn refused_rows(dialect: Dialect) -> [(&'static str, &'static str); 3] {
    [
        ("insert into cards values (-1, 'secret@example.org')", "cards"),
        (
            "insert into cards values (1, 'secret@example.org'), (2, 'secret@example.org')",
            "mail",
        ),
        (
            "insert into cards values ('secret@example.org', null)",
            if dialect == Dialect::Postgres {
                "22P02"
            } else {
                "amount"
            },
        ),
    ]
}

/// A user's value, which no log may show.
pub const SECRET: &str = "secret@";
