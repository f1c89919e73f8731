//! Errors in a service's operations, and transactions that PostgreSQL cannot prepare.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use unanimo_participant::{Bytes, Preparation, ResourceManager as _};
use unanimo_postgres::{BoxError, Vote};

use crate::driver::{Connection, Postgres, execute_unencodable};
use crate::support::{Script, World, no, run, take_seat, transaction, vote, yes};

#[tokio::test]
async fn an_operation_that_ends_its_transaction_itself_is_a_no() {
    let world = World::new("ends_itself").await;
    let postgres = world.preparing().await;
    let (one, other) = (
        "insert into seats values (1, 'a')",
        "insert into seats values (2, 'a')",
    );
    let scripts: [&[&str]; 4] = [
        &["rollback"],
        &["rollback", one],
        &[other, "rollback", "begin", other],
        &["rollback", "begin", one, "commit"],
    ];
    for (number, script) in (1..).zip(scripts) {
        let reason = no(&postgres, number, Script::new(script).bytes()).await;
        assert!(
            reason.contains("ended its SQL transaction"),
            "{script:?}: {reason}"
        );
    }
    assert_eq!(world.count_prepared().await, 0);
    assert!(world.taken().await.is_empty());
    yes(&postgres, 9, take_seat(9)).await;
}

#[tokio::test]
async fn a_later_operation_runs_only_while_the_sql_transaction_is_open() {
    let world = World::new("later_operations").await;
    let postgres = world.preparing().await;
    let cases: [(&[&str], &str, bool); 4] = [
        (&["commit"], "select 1", false),
        (&["rollback"], "select 1", false),
        (&["savepoint a", "select 1/0"], "rollback to savepoint a", true),
        (&[], "select 1", true),
    ];
    for (number, (first, second, is_open)) in (1..).zip(cases) {
        let id = transaction(number);
        postgres
            .prepare(id, Script::new(first).ignoring_errors().bytes())
            .await
            .unwrap();
        let second = Script::new(&[second, "insert into seats values (1, 'a')"]);
        let vote = postgres.extend(id, Bytes::new(), second.bytes()).await.unwrap();
        postgres.abort(id, None).await.unwrap();
        assert!(world.taken().await.is_empty(), "{first:?}");
        match (is_open, vote) {
            (true, Preparation::Yes { .. }) => {}
            (false, Preparation::NoWith(reason)) if reason.contains("ended its SQL transaction") => {}
            (_, vote) => panic!("{first:?}: {vote:?}"),
        }
    }
}

#[tokio::test]
async fn an_operation_that_commits_and_claims_read_only_is_a_no() {
    let world = World::new("claims_to_read").await;
    let postgres = world.preparing().await;
    let postgres = postgres.operation(
        async |sql: &mut Connection, script: Script| -> Result<Vote, BoxError> {
            run(sql, script).await?;
            Ok(Vote::ReadOnly)
        },
    );
    let committed = Script::new(&["insert into seats values (1, 'a')", "commit"]);
    let reason = no(&postgres, 1, committed.bytes()).await;
    assert!(reason.contains("tried to commit"), "{reason}");
    let reason = no(&postgres, 1, committed.ignoring_errors().bytes()).await;
    assert!(reason.contains("ended its SQL transaction"), "{reason}");
    // After a failed statement there is nothing to commit.
    let failed = Script::new(&["insert into seats values (2, 'a')", "select 1/0"]).ignoring_errors();
    for operation in [take_seat(3), failed.bytes()] {
        assert_eq!(vote(&postgres, 2, operation).await, Preparation::ReadOnly);
    }
    assert!(world.taken().await.is_empty());
}

/// After a lost connection, the library needs the session's name to find a `PREPARE TRANSACTION` that is
/// still running.
#[tokio::test]
async fn an_operation_that_renames_its_session_is_a_no() {
    let world = World::new("renames").await;
    let postgres = world.preparing().await;
    let script = [
        "set application_name = 'seats'",
        "insert into seats values (1, 'a')",
    ];
    for number in [1, 2] {
        let reason = no(&postgres, number, Script::new(&script).bytes()).await;
        assert!(reason.contains("changed application_name"), "{reason}");
    }
    yes(&postgres, 3, take_seat(3)).await;
}

#[tokio::test]
async fn a_swallowed_error_is_a_no() {
    let world = World::new("swallowed").await;
    let postgres = world.preparing().await;
    let scripts: [&[&str]; 2] = [
        &["insert into seats values (1, 'a')", "select 1/0"],
        &["select 1/0"],
    ];
    for script in scripts {
        let reason = no(&postgres, 1, Script::new(script).ignoring_errors().bytes()).await;
        assert!(reason.contains("a statement of the operation failed"), "{reason}");
    }
    assert_eq!(world.count_prepared().await, 0);
    // After an error an operation may continue from a savepoint.
    let script = Script::new(&[
        "savepoint a",
        "select 1/0",
        "rollback to savepoint a",
        "insert into seats values (2, 'a')",
    ]);
    let redo = yes(&postgres, 2, script.ignoring_errors().bytes()).await;
    postgres.commit(transaction(2), redo).await.unwrap();
    assert_eq!(world.taken().await, [2]);
}

#[tokio::test]
async fn a_failed_prepare_is_a_no_with_the_servers_reason() {
    let world = World::new("unpreparable").await;
    let postgres = world.preparing().await;
    let insert = "insert into seats values (1, 'a')";
    let cases: [(&[&str], &str); 4] = [
        (&[insert, "notify seats"], "NOTIFY"),
        (&["create temporary table t (a int)"], "temporary objects"),
        (&[insert, "listen seats"], "LISTEN"),
        (
            &["set transaction isolation level serializable"],
            "default_transaction_isolation",
        ),
    ];
    for (number, (script, expected)) in (1..).zip(cases) {
        let reason = no(&postgres, number, Script::new(script).bytes()).await;
        assert!(
            reason.contains(expected) && !reason.starts_with("busy:"),
            "{reason}"
        );
    }
    assert_eq!(world.count_prepared().await, 0);
}

#[tokio::test]
async fn refusals_say_whether_a_retry_may_succeed() {
    let world = World::new("refusals").await;
    let mut options = world.options();
    options.lock_timeout = Duration::from_millis(50);
    let postgres = world.preparing_with(options).await;
    let raise = |code| format!("do $$ begin raise exception using errcode = '{code}'; end $$");
    yes(&postgres, 1, take_seat(1)).await;
    // Refused, because the prepared transaction has locked the row.
    let reason = no(&postgres, 2, take_seat(1)).await;
    assert!(
        reason.starts_with("busy:") && reason.contains("55P03"),
        "{reason}"
    );
    for code in ["40P01", "40001", "53100"] {
        let reason = no(&postgres, 3, Script::new(&[&raise(code)]).bytes()).await;
        assert!(reason.starts_with("busy:") && reason.contains(code), "{reason}");
    }
    for code in ["23505", "23514", "P0001"] {
        let reason = no(&postgres, 4, Script::new(&[&raise(code)]).bytes()).await;
        assert!(!reason.starts_with("busy:") && reason.contains(code), "{reason}");
    }
    let reason = no(&postgres, 5, Bytes::from_static(b"{")).await;
    assert!(reason.contains("malformed operation"), "{reason}");
}

#[tokio::test]
async fn a_refusal_quotes_no_data() {
    async fn as_text(sql: &mut Connection, script: Script) -> Result<Vote, BoxError> {
        Ok(run(sql, script)
            .await
            .map_err(|error| unanimo_core::error_chain(&*error))?)
    }
    let world = World::new("private_rows").await;
    world
        .run("alter table seats add constraint positive check (seat > 0)")
        .await;
    let postgres = world.preparing().await;
    let violation = "insert into seats values (-1, 'card 4111')";
    for (service, statement, expected) in [
        (&postgres, violation, "\"positive\" (23514)"),
        (&postgres, "insert into seats values ('card 4111')", "(22P02)"),
        (&postgres.clone().operation(as_text), violation, "\"positive\""),
    ] {
        let reason = no(service, 1, Script::new(&[statement]).bytes()).await;
        assert!(reason.contains(expected) && !reason.contains("4111"), "{reason}");
    }
}

/// Hides the type of an error, as `anyhow` and `#[error(transparent)]` do.
#[derive(Debug)]
struct Transparent(BoxError);

impl fmt::Display for Transparent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Error for Transparent {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source()
    }
}

#[tokio::test]
async fn errors_are_classified_behind_a_transparent_wrapper() {
    async fn wrapped(sql: &mut Connection, script: Script) -> Result<Vote, BoxError> {
        Ok(run(sql, script).await.map_err(Transparent)?)
    }
    let world = World::new("transparent").await;
    let postgres = Postgres::connect_with(world.options())
        .await
        .unwrap()
        .operation(wrapped);
    for (code, expected) in [("40P01", "busy: text (40P01)"), ("23505", "text (23505)")] {
        let raise = format!(
            "do $$ begin raise exception 'text' using errcode = '{code}', detail = 'private'; end $$"
        );
        assert_eq!(no(&postgres, 1, Script::new(&[&raise]).bytes()).await, expected);
    }
    let insert = Script::new(&["insert into seats values (1, 'a') returning *"]);
    let redo = yes(&postgres, 2, insert.bytes()).await;
    postgres.abort(transaction(2), Some(redo)).await.unwrap();
    let migration = "alter table seats add column note text";
    world.run(migration).await;
    assert!(no(&postgres, 3, insert.bytes()).await.starts_with("busy:"));
    yes(&postgres, 4, insert.bytes()).await;
}

#[tokio::test]
async fn an_operation_without_writes_votes_read_only() {
    let world = World::new("only_reads").await;
    let postgres = world.preparing().await;
    let read = Script::new(&["select * from seats"]).bytes();
    assert_eq!(vote(&postgres, 1, read).await, Preparation::ReadOnly);
    let lock = Script::new(&["insert into seats values (1, 'a')", "savepoint s"]).bytes();
    let redo = yes(&postgres, 2, lock).await;
    postgres.commit(transaction(2), redo).await.unwrap();
    // A transaction that has only locked rows is also prepared, so that they stay locked.
    let lock = Script::new(&["select * from seats for update"]).bytes();
    yes(&postgres, 3, lock).await;
}

#[tokio::test]
async fn an_operation_that_only_notifies_is_a_no() {
    let postgres = World::new("only_notifies").await.preparing().await;
    let reason = no(
        &postgres,
        1,
        Script::new(&["select pg_notify('seats', '')"]).bytes(),
    )
    .await;
    assert!(
        reason.contains("NOTIFY") && !reason.starts_with("busy:"),
        "{reason}"
    );
}

/// A write to a foreign table assigns no transaction id at the local server.
#[tokio::test]
async fn a_write_to_a_foreign_table_is_a_no() {
    let world = World::new("foreign_seats").await;
    let loopback = "create extension postgres_fdw;
        do $$ begin execute format(
            'create server loopback foreign data wrapper postgres_fdw options (host %L, port %L, dbname %L)',
            host(inet_server_addr()), inet_server_port(), current_database()); end $$;
        create user mapping for current_user server loopback;
        create foreign table remote (seat int, traveller text) server loopback options (table_name 'seats')";
    world.run(loopback).await;
    let postgres = world.preparing().await;
    let write = "with added as (insert into remote values (1, 'a') returning seat) select * from added";
    let reason = no(&postgres, 1, Script::new(&[write]).bytes()).await;
    assert!(reason.contains("foreign table"), "{reason}");
    let read = Script::new(&["select * from remote"]).bytes();
    assert_eq!(vote(&postgres, 2, read).await, Preparation::ReadOnly);
    assert_eq!(world.taken().await, Vec::<i32>::new());
}

#[tokio::test]
async fn a_statement_that_the_driver_cannot_encode_is_a_final_no() {
    let world = World::new("unencodable").await;
    let operation = async |sql: &mut Connection, _: Bytes| execute_unencodable(sql).await.map(|()| Vote::Yes);
    let postgres = world.preparing().await.operation_bytes(operation);
    let reason = no(&postgres, 1, Bytes::new()).await;
    let names_cause = reason.contains("embedded null") || reason.contains("too many arguments");
    assert!(names_cause && !reason.starts_with("busy:"), "{reason}");
}

#[tokio::test]
async fn a_missing_parameter_is_a_final_no() {
    let postgres = World::new("missing_parameter").await.preparing().await;
    let insert = Script::new(&["insert into seats values ($1, 'a')"]);
    let reason = no(&postgres, 1, insert.bytes()).await;
    assert!(
        reason.contains("parameters") && !reason.starts_with("busy:"),
        "{reason}"
    );
    let redo = yes(&postgres, 2, take_seat(1)).await;
    postgres.commit(transaction(2), redo).await.unwrap();
}
