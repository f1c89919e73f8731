//! Decisions at the server's connection limit.

use tokio::time::timeout;
use unanimo_participant::{Bytes, ResourceManager};
use unanimo_postgres::{HoldId, PostgresOptions};

use crate::support::{TIMEOUT, World, commit, take_lamp, take_seat, yes};

/// Options for a new role with the test's name. Unlike a superuser, it has to obey a connection limit.
async fn options_of_new_role(world: &World) -> PostgresOptions {
    let name = &world.name;
    let role = format!(
        "create role {name} login; grant usage, create on schema {name} to {name}; grant all on all tables in schema {name} to {name}"
    );
    world.run(&role).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", &format!("{name}@"));
    options
}

/// Ends the role's sessions, as a restart of the server does.
async fn end_sessions(world: &World) {
    let sessions = format!("from pg_stat_activity where usename = '{}'", world.name);
    let kill = format!("select pg_terminate_backend(pid) {sessions}");
    world.run(&kill).await;
    world.wait_until(&format!("select count(*) = 0 {sessions}")).await;
}

/// Limits the role to one session, and commits the first transaction.
async fn commit_with_one_session(world: &World, manager: &impl ResourceManager, redo: Bytes) {
    let limit = format!("alter role {} connection limit 1", world.name);
    world.run(&limit).await;
    timeout(TIMEOUT, commit(manager, 1, redo)).await.unwrap();
}

#[tokio::test]
async fn idle_connections_do_not_starve_a_commit() {
    let world = World::new("idle_at_limit").await;
    let manager = world.preparing_with(options_of_new_role(&world).await).await;
    end_sessions(&world).await;
    let redo = yes(&manager, 1, take_seat(1)).await;
    commit_with_one_session(&world, &manager, redo).await;
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test]
async fn idle_connections_do_not_starve_a_confirm() {
    let world = World::new("holds_at_limit").await;
    let manager = world.reserving_with(options_of_new_role(&world).await).await;
    let holds = manager.holds().await.unwrap();
    end_sessions(&world).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    let hold = HoldId::new("cart").unwrap();
    holds.hold(&hold, take_lamp(), 10 * TIMEOUT).await.unwrap();
    commit_with_one_session(&world, &manager, redo).await;
    assert_eq!(world.lamps().await, (18, 1));
}
