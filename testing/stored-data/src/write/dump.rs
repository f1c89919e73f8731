//! Dumps a server's databases with their prepared transactions.
//!
//! No query shows the rows of a prepared transaction. So the dump commits one after the other, and compares
//! the rows before and after. For a ticket it repeats the service's statements instead, because on MySQL a
//! prepared transaction also keeps locks on the routines that it has called.

use std::collections::BTreeSet;

use unanimo_harness::PostgresServer;

use super::tickets::{admin, database_and_users};
use crate::servers::{Login, Server, text};
use crate::service::tickets::{AGENT, Call, SERVICE, owner, sha256};

/// Separates the parts of a dump, each of which needs a session of its own.
pub(crate) const NEW_SESSION: &str = "\n-- new session\n";

/// Begins a part that needs another login than the administrator's. `USER@DATABASE` follows on that line.
pub(crate) const LOGIN: &str = "-- as ";

/// The statements that take the advisory locks of the prepared transactions.
const ADVISORY_LOCKS: &str = "select format('select pg_advisory_xact_lock%s(%s);', case mode when 'ShareLock' then '_shared' end, \
     case objsubid when 1 then ((classid::bigint << 32) | objid::bigint)::text else concat(classid::int, ', ', objid::int) end) \
     from pg_locks where locktype = 'advisory' and pid is null";

pub(super) async fn dump(server: &Server, tickets: &[Call]) -> String {
    let mut parts = agent_database(server, tickets).await;
    for Call { id, .. } in tickets {
        let rollback = match server {
            Server::Postgres(_) => format!("rollback prepared {id}"),
            Server::MariaDb(_) => format!("xa rollback {id}"),
        };
        server.query_as(admin(server), &rollback).await;
    }
    parts.push(match server {
        Server::Postgres(postgres) => pg_dump(postgres, server.admin()),
        Server::MariaDb(_) => mariadb_dump(server, server.admin()).await,
    });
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

fn part(Login { user, database }: Login<'_>, statements: &str) -> String {
    format!("{LOGIN}{user}@{database}\n{statements}")
}

/// The parts for the users, the agent's database with its routines, and the tickets. `unanimo_join` refuses
/// without an agent, so the parts give the signs of one while they call it.
async fn agent_database(server: &Server, tickets: &[Call]) -> Vec<String> {
    let (mut parts, admin) = (
        database_and_users(server).map(str::to_owned).to_vec(),
        admin(server),
    );
    if let Server::Postgres(postgres) = server {
        let shift_heartbeat = |sign| {
            part(
                admin,
                &format!("update unanimo_processes set seen = seen {sign} interval '365000 days';"),
            )
        };
        parts.extend([part(admin, &pg_dump(postgres, admin)), shift_heartbeat('+')]);
        for call in tickets {
            // A ticket has the id of its SQL transaction, so this uses up the lower ones.
            let id = call.ticket.split('.').nth(1).unwrap();
            parts.push(format!(
                "do $$ begin while pg_current_xact_id()::text::bigint < {id} - 1 \
                 loop commit; end loop; end $$;"
            ));
            parts.push(part(SERVICE, &call.statements));
        }
        parts.push(shift_heartbeat('-'));
        return parts;
    }
    parts.push(part(admin, &mariadb_dump(server, admin).await));
    let names = format!(
        "select routine_name from information_schema.routines where routine_schema = '{}' order by 1",
        AGENT.database
    );
    for name in server.column(&names, 0).await {
        let mut shown = server
            .query_as(admin, &format!("show create procedure {name}"))
            .await;
        let [_, mode, create, charset, collation, _] = <[_; 6]>::try_from(shown.remove(0)).unwrap().map(text);
        let settings = format!(
            "set sql_mode = '{mode}', character_set_client = {charset}, collation_connection = {collation};"
        );
        parts.push(part(admin, &format!("{settings}\n{create};")));
    }
    for Login { user, .. } in [AGENT, SERVICE] {
        parts.push(
            server
                .column(&format!("show grants for {user}"), 0)
                .await
                .join(";\n")
                + ";",
        );
    }
    let presence = sha256(&format!("{}/{}", AGENT.database, owner(server)));
    let lock = format!("'unanimo-agent/{}/0'", &presence[..32]);
    for call in tickets {
        // The lock's previous holder may still be disconnecting.
        parts.push(part(
            SERVICE,
            &format!("do get_lock({lock}, 180);\n{}", call.statements),
        ));
    }
    parts
}

/// A statement for each row, and for each advisory lock of a prepared transaction. The service's branches
/// delete no rows, and update rows only on MariaDB.
async fn rows_and_locks(server: &Server) -> (BTreeSet<String>, BTreeSet<String>) {
    if let Server::Postgres(postgres) = server {
        let dump = pg_dump(postgres, server.admin());
        let rows = dump.lines().filter(|line| line.starts_with("INSERT"));
        let locks = server.column(ADVISORY_LOCKS, 0).await;
        return (rows.map(str::to_owned).collect(), locks.into_iter().collect());
    }
    let mut all = BTreeSet::new();
    for table in server.column("show tables", 0).await {
        let rows = mariadb_rows(server, server.admin(), &table).await.into_iter();
        all.extend(rows.map(|row| format!("replace into {table} values {row};")));
    }
    (all, BTreeSet::new())
}

fn pg_dump(server: &PostgresServer, login: Login<'_>) -> String {
    let mut command = server.command("pg_dump");
    let output = command
        .args(["--inserts", &server.url(login.database)])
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
async fn mariadb_dump(server: &Server, login: Login<'_>) -> String {
    let (mut statements, database) = (vec![UTC.to_owned()], login.database);
    for table in server.column(&format!("show tables from {database}"), 0).await {
        let create = server
            .column(&format!("show create table {database}.{table}"), 1)
            .await;
        statements.push(format!("{};", create[0]));
        let rows = mariadb_rows(server, login, &table).await;
        if !rows.is_empty() {
            statements.push(format!("insert into {table} values {};", rows.join(",")));
        }
    }
    statements.join("\n")
}

async fn mariadb_rows(server: &Server, login: Login<'_>, table: &str) -> Vec<String> {
    let is_plain = |byte: &u8| (b' '..=b'~').contains(byte) && !b"'\\".contains(byte);
    let literal = |value: Option<Vec<u8>>| match value {
        None => "null".to_owned(),
        Some(bytes) if bytes.iter().all(is_plain) => format!("'{}'", String::from_utf8_lossy(&bytes)),
        Some(bytes) => format!("x'{}'", hex::encode(bytes)),
    };
    let rows = server
        .query_as(login, &format!("{UTC} select * from {table}"))
        .await
        .into_iter();
    rows.map(|row| format!("({})", row.into_iter().map(literal).collect::<Vec<_>>().join(",")))
        .collect()
}
