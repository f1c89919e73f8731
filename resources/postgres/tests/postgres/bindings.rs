//! The binding of a data folder to its database.

use unanimo_participant::{Binding, ParticipantOptions, ResourceError, ResourceManager as _};
use unanimo_postgres::{Postgres, PostgresOptions};

use crate::per_database::binding_rules::check_bindings;
use crate::per_database::promise_rules::{check_repeated_yes, check_wrappers};
use crate::support::{Plan, Plans, TIMEOUT, World, commit, run, take_seat, yes};

async fn run_sql(world: &World, sql: &str) {
    world.client.batch_execute(sql).await.unwrap();
}

async fn connect(url: &str, participant: &ParticipantOptions) -> Postgres {
    let mut options = PostgresOptions::new(url, participant);
    (options.operation_timeout, options.idle_timeout) = (TIMEOUT, 10 * TIMEOUT);
    Postgres::connect_with(options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_with_prepared_transactions_runs_only_on_its_database() {
    check_bindings("bound", take_seat(1), run_sql, async |url, options| {
        connect(url, options).await.operation(run)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_with_postgres_reservations_runs_only_on_its_database() {
    let plan = Plan::new([&["insert into seats values (1, 'a')"], &[], &[]]);
    check_bindings("bound_reserving", plan.bytes(), run_sql, async |url, options| {
        connect(url, options).await.reservation(Plans)
    })
    .await;
}

#[tokio::test]
async fn a_role_that_cannot_create_the_bindings_gets_their_sql() {
    let world = World::new("unbound").await;
    world.start().await;
    run_sql(&world, "create role unbound; grant usage on schema unbound to unbound; grant all on unanimo_marks to unbound").await;
    let mut options = world.options();
    options.role = Some("unbound".to_owned());
    let table = Postgres::connect_with(options)
        .await
        .unwrap()
        .binding_table()
        .unwrap();
    let error = table.open().await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }), "{error}");
    run_sql(&world, error.to_string().split_once('\n').unwrap().1).await;
    assert_eq!(table.open().await.unwrap(), None);
}

#[tokio::test]
async fn the_binding_does_not_advance_on_a_server_that_lacks_a_commit() {
    let world = World::new("lossy").await;
    let postgres = world.start().await;
    let table = postgres.binding_table().unwrap();
    table.open().await.unwrap();
    let row = table
        .advance(Binding {
            folder: 7,
            version: 0,
        })
        .await
        .unwrap()
        .unwrap();
    commit(&postgres, 1, yes(&postgres, 1, take_seat(1)).await).await;
    run_sql(&world, "truncate unanimo_marks").await;
    let error = table.advance(row).await.unwrap_err();
    assert!(error.to_string().contains("lacks 1 commits"), "{error}");
    assert_eq!(table.open().await.unwrap(), Some(row));
}

/// The error must be `Unavailable`: after `Failed`, a participant with an unbound folder would start without
/// checking the binding.
#[tokio::test]
async fn bindings_without_their_primary_key_are_unavailable() {
    let world = World::new("half_restored_bindings").await;
    let table = world.start().await.binding_table().unwrap();
    table.open().await.unwrap();
    let restore = "alter table unanimo_bindings drop constraint unanimo_bindings_pkey";
    world.client.batch_execute(restore).await.unwrap();
    let opened = table.open().await;
    assert!(
        matches!(opened, Err(ResourceError::Unavailable { .. })),
        "{opened:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_yes_is_not_repeated_after_rollback_prepared() {
    let roll_back = async |world: &World| {
        let find = format!(
            "select gid from pg_prepared_xacts where gid like '%/{}/%'",
            world.name
        );
        let gid: String = world.client.query_one(&find, &[]).await.unwrap().get(0);
        run_sql(world, &format!("rollback prepared '{gid}'")).await;
    };
    for case in [("revoked_yes", true), ("revoked_yes_shared", false)] {
        check_repeated_yes(case, take_seat(1), roll_back, async |url, options| {
            connect(url, options).await.operation(run)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_yes_is_not_repeated_after_its_postgres_reservation_is_deleted() {
    let plan = Plan::new([&["insert into seats values (1, 'a')"], &[], &[]]);
    let delete = async |world: &World| run_sql(world, "delete from unanimo_reservations").await;
    for case in [("unreserved", true), ("unreserved_shared", false)] {
        check_repeated_yes(case, plan.bytes(), delete, async |url, options| {
            connect(url, options).await.reservation(Plans)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrapper_loses_no_check_of_postgres() {
    check_wrappers("wrapped", take_seat(1), async |url, options| {
        connect(url, options).await.operation(run)
    })
    .await;
}
