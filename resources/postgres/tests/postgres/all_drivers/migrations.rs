//! The schema changes while connections have cached statements and types.

use unanimo_participant::{Bytes, Preparation, ResourceManager as _};
use unanimo_postgres::{BoxError, Vote};

use crate::driver::{Connection, Postgres, insert_fare};
use crate::support::{Script, World, no, run, transaction, vote, yes};

const FIRST_CLASS: Bytes = Bytes::from_static(b"\"first\"");

/// Fills the caches of a connection.
async fn warm_up(postgres: &Postgres, operation: Bytes) {
    let redo = yes(postgres, 1, operation).await;
    postgres.abort(transaction(1), Some(redo)).await.unwrap();
}

/// A service that binds an enum with these labels.
async fn sell_fares(world: &World, labels: &str) -> Postgres {
    async fn sell(sql: &mut Connection, class: String) -> Result<Vote, BoxError> {
        insert_fare(sql, &class).await.map(|()| Vote::Yes)
    }
    let schema = format!("create type class as enum ({labels}); create table fares (class class)");
    world.run(&schema).await;
    Postgres::connect_with(world.options())
        .await
        .unwrap()
        .operation(sell)
}

#[tokio::test]
async fn a_statement_invalidated_by_a_migration_causes_a_retryable_no() {
    let world = World::new("outdated").await;
    let postgres = world.preparing().await;
    // The rate limit after this refusal must not delay the recovery.
    no(&postgres, 4, Script::new(&["select 1 / 0"]).bytes()).await;
    let insert = Script::new(&["insert into seats values (1, 'a') returning *"]);
    warm_up(&postgres, insert.bytes()).await;
    let migration = "alter table seats add column note text";
    world.run(migration).await;
    let reason = no(&postgres, 2, insert.bytes()).await;
    assert!(
        reason.starts_with("busy:") && reason.contains("0A000"),
        "{reason}"
    );
    yes(&postgres, 3, insert.bytes()).await;
}

#[tokio::test]
async fn an_operation_that_hides_its_errors_recovers_from_a_migration() {
    for (name, on_error) in [
        ("hidden_in_no", Vote::no("failed")),
        ("hidden_in_read_only", Vote::ReadOnly),
    ] {
        let world = World::new(name).await;
        let postgres = Postgres::connect_with(world.options()).await.unwrap();
        let postgres = postgres.operation(async move |sql: &mut Connection, script: Script| {
            Ok(run(sql, script).await.unwrap_or(on_error))
        });
        let insert = Script::new(&[
            "insert into seats values (1, 'a') returning *",
            "insert into seats values (2, 'b') returning *",
        ]);
        warm_up(&postgres, insert.bytes()).await;
        let migration = "alter table seats add column note text";
        world.run(migration).await;
        let outdated = vote(&postgres, 2, insert.bytes()).await;
        assert!(!matches!(outdated, Preparation::Yes { .. }));
        yes(&postgres, 3, insert.bytes()).await;
    }
}

/// PostgreSQL cannot remove a label, so a migration replaces the type.
#[tokio::test]
async fn a_replaced_enum_causes_one_retryable_no() {
    for (name, clean_up) in [("renamed_enum", ""), ("dropped_enum", "drop type old_class")] {
        let world = World::new(name).await;
        let postgres = sell_fares(&world, "'first', 'second'").await;
        // The rate limit after this refusal must not delay the recovery.
        no(&postgres, 2, Bytes::from_static(b"\"third\"")).await;
        warm_up(&postgres, FIRST_CLASS).await;
        let migration = format!(
            "alter type class rename to old_class; create type class as enum ('first');
             alter table fares alter class type class using class::text::class; {clean_up}"
        );
        world.run(&migration).await;
        let reason = no(&postgres, 3, FIRST_CLASS).await;
        assert!(reason.starts_with("busy:"), "{reason}");
        yes(&postgres, 4, FIRST_CLASS).await;
    }
}

#[tokio::test]
async fn a_service_that_is_deployed_before_its_new_label_recovers() {
    let world = World::new("added_label").await;
    let postgres = sell_fares(&world, "'second'").await;
    for number in 1..3 {
        no(&postgres, number, FIRST_CLASS).await;
    }
    let migration = "alter type class add value 'first'";
    world.run(migration).await;
    yes(&postgres, 3, FIRST_CLASS).await;
}

#[tokio::test]
async fn a_type_mismatch_is_final_on_a_new_connection_and_when_repeated() {
    let world = World::new("faulty_types").await;
    let postgres = world.preparing().await;
    for (number, function, is_busy) in [(1, "a", false), (2, "a", false), (3, "b", true), (4, "b", false)] {
        let reason = no(
            &postgres,
            number,
            Script::new(&[&format!("select {function}()")]).bytes(),
        )
        .await;
        assert_eq!(reason.starts_with("busy:"), is_busy, "{number}: {reason}");
    }
}
