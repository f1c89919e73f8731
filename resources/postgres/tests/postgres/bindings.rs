//! PostgreSQL's table that binds a data folder to its database.

use unanimo_participant::{Binding, ResourceError, ResourceManager as _};
use unanimo_postgres::Postgres;

use crate::support::{World, commit, take_seat, yes};

#[tokio::test]
async fn a_role_that_cannot_create_the_bindings_gets_their_sql() {
    let world = World::new("unbound").await;
    world.preparing().await;
    world.run("create role unbound; grant usage on schema unbound to unbound; grant all on unanimo_marks to unbound").await;
    let mut options = world.options();
    options.role = Some("unbound".to_owned());
    let table = Postgres::connect_with(options)
        .await
        .unwrap()
        .binding_table()
        .unwrap();
    let error = table.open().await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }), "{error}");
    world.run(error.to_string().split_once('\n').unwrap().1).await;
    assert_eq!(table.open().await.unwrap(), None);
}

#[tokio::test]
async fn the_binding_does_not_advance_on_a_server_that_lacks_a_commit() {
    let world = World::new("lossy").await;
    let postgres = world.preparing().await;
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
    world.run("truncate unanimo_marks").await;
    let error = table.advance(row).await.unwrap_err();
    assert!(error.to_string().contains("lacks 1 commits"), "{error}");
    assert_eq!(table.open().await.unwrap(), Some(row));
}

/// The error must be `Unavailable`: after `Failed`, a participant with an unbound folder would start without
/// checking the binding.
#[tokio::test]
async fn bindings_without_their_primary_key_are_unavailable() {
    let world = World::new("half_restored_bindings").await;
    let table = world.preparing().await.binding_table().unwrap();
    table.open().await.unwrap();
    let restore = "alter table unanimo_bindings drop constraint unanimo_bindings_pkey";
    world.run(restore).await;
    let opened = table.open().await;
    assert!(
        matches!(opened, Err(ResourceError::Unavailable { .. })),
        "{opened:?}"
    );
}
