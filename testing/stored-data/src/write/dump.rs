//! Dumps a database with its prepared transactions.
//!
//! No query shows the rows of a prepared transaction. So the dump commits one after the other, and compares
//! the rows before and after.

use std::collections::BTreeSet;

use unanimo_harness::PostgresServer;

use crate::servers::Server;

/// Separates the parts of a dump, each of which needs a session of its own.
pub(crate) const NEW_SESSION: &str = "\n-- new session\n";

/// The statements that take the advisory locks of the prepared transactions.
const ADVISORY_LOCKS: &str = "select format('select pg_advisory_xact_lock%s(%s);', case mode when 'ShareLock' then '_shared' end, \
     case objsubid when 1 then ((classid::bigint << 32) | objid::bigint)::text else concat(classid::int, ', ', objid::int) end) \
     from pg_locks where locktype = 'advisory' and pid is null";

pub(super) async fn dump(server: &Server) -> String {
    let mut parts = vec![match server {
        Server::Postgres(postgres) => pg_dump(postgres),
        Server::MariaDb(_) => mariadb_dump(server).await,
    }];
    for id in server.prepared().await {
        let (rows, locks) = rows_and_locks(server).await;
        let (begin, prepare, commit) = match server {
            Server::Postgres(_) => (
                "begin;".to_owned(),
                format!("prepare transaction {id};"),
                format!("commit prepared {id}"),
            ),
            Server::MariaDb(_) => (
                format!("{UTC} xa start {id};"),
                format!("xa end {id}; xa prepare {id};"),
                format!("xa commit {id}"),
            ),
        };
        server.query(&commit).await;
        let (later_rows, later_locks) = rows_and_locks(server).await;
        let mut part = vec![begin.as_str()];
        part.extend(locks.difference(&later_locks).map(String::as_str));
        part.extend(later_rows.difference(&rows).map(String::as_str));
        part.push(&prepare);
        parts.push(part.join("\n"));
    }
    parts.join(NEW_SESSION) + "\n"
}

/// A statement for each row, and for each advisory lock of a prepared transaction. The service's branches
/// delete no rows, and update rows only on MariaDB.
async fn rows_and_locks(server: &Server) -> (BTreeSet<String>, BTreeSet<String>) {
    if let Server::Postgres(postgres) = server {
        let dump = pg_dump(postgres);
        let rows = dump.lines().filter(|line| line.starts_with("INSERT"));
        let locks = server.column(ADVISORY_LOCKS, 0).await;
        return (rows.map(str::to_owned).collect(), locks.into_iter().collect());
    }
    let mut all = BTreeSet::new();
    for table in server.column("show tables", 0).await {
        let rows = mariadb_rows(server, &table).await.into_iter();
        all.extend(rows.map(|row| format!("replace into {table} values {row};")));
    }
    (all, BTreeSet::new())
}

fn pg_dump(server: &PostgresServer) -> String {
    let mut command = server.command("pg_dump");
    let output = command
        .args(["--inserts", "--no-owner", &server.url("postgres")])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let dump = String::from_utf8(output.stdout).unwrap();
    // Lines with a backslash are commands for `psql`.
    let is_sql = |line: &&str| !line.is_empty() && !line.starts_with("--") && !line.starts_with('\\');
    dump.lines().filter(is_sql).collect::<Vec<_>>().join("\n")
}

const UTC: &str = "set names utf8mb4, time_zone = '+00:00';";

/// `mariadb-dump` is in a package that the tests do not install.
async fn mariadb_dump(server: &Server) -> String {
    let mut statements = vec![UTC.to_owned()];
    for table in server.column("show tables", 0).await {
        let create = server.column(&format!("show create table {table}"), 1).await;
        statements.push(format!("{};", create[0]));
        let rows = mariadb_rows(server, &table).await;
        if !rows.is_empty() {
            statements.push(format!("insert into {table} values {};", rows.join(",")));
        }
    }
    statements.join("\n")
}

async fn mariadb_rows(server: &Server, table: &str) -> Vec<String> {
    let is_plain = |byte: &u8| (b' '..=b'~').contains(byte) && !b"'\\".contains(byte);
    let literal = |value: Option<Vec<u8>>| match value {
        None => "null".to_owned(),
        Some(bytes) if bytes.iter().all(is_plain) => format!("'{}'", String::from_utf8_lossy(&bytes)),
        Some(bytes) => format!("x'{}'", hex::encode(bytes)),
    };
    let rows = server
        .query(&format!("{UTC} select * from {table}"))
        .await
        .into_iter();
    rows.map(|row| format!("({})", row.into_iter().map(literal).collect::<Vec<_>>().join(",")))
        .collect()
}
