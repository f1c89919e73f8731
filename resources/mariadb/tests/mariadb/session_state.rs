//! What a method changes in its session reaches neither the library's statements nor the next method.

use unanimo_core::Operation;
use unanimo_mariadb::{MariaDbOptions, Vote};
use unanimo_participant::{Bytes, ResourceManager};

use crate::per_database::reserving_processes::ReservingProcess;
use crate::suite::holds::{HOUR, id};
use crate::support::{READ_PART_OF, Script, World, abort, by_flavor, commit, no, start_server, yes};

/// Records the state of the session. It is prepared, so the driver caches it.
const RECORD: &str = "insert into sessions values (concat_ws(' ', database(), current_role(), @tenant, @@time_zone, @@sql_mode, \
                      @@autocommit, @@innodb_lock_wait_timeout, @@character_set_results))";

/// A database whose user has a default role and a second one, and the database of another tenant.
async fn world_with_tenant(name: &str) -> World {
    let mut world = World::new(name).await;
    let default_role = by_flavor("for", "to");
    world
        .run(&format!(
            "create table sessions (state text); create database {name}_tenant; create table {name}_tenant.sessions (state text); \
             create user {name}; create role {name}_own, {name}_other; grant all on *.* to {name}_own; \
             grant select on {name}.* to {name}; grant all on {name}_tenant.* to {name}_other; \
             grant {name}_own to {name}; grant {name}_other to {name}; set default role {name}_own {default_role} {name}"
        ))
        .await;
    world.url = world.url.replace("root@", &format!("{name}@"));
    world
}

/// Statements that record the session, change all of it, and write a row of the other tenant.
fn changes(name: &str) -> Vec<String> {
    vec![
        format!("{READ_PART_OF}{RECORD}"),
        "create temporary table work (a int)".to_owned(),
        "set @tenant = 7, time_zone = '+05:00', sql_mode = ansi, innodb_lock_wait_timeout = 77, names latin1"
            .to_owned(),
        format!("use {name}_tenant; set role {name}_other"),
        format!("{READ_PART_OF}insert into sessions values ('tenant')"),
    ]
}

fn script(name: &str) -> Bytes {
    let (reserve, confirm, cancel) = (changes(name), changes(name), changes(name));
    Script {
        reserve,
        confirm,
        cancel,
        ..Script::default()
    }
    .bytes()
}

/// Asserts that the methods have recorded this many sessions, and one state for each pool that they have
/// used.
async fn assert_same_sessions(world: &World, count: u32, pools: u32) {
    let query = format!(
        "select count(*), count(distinct state), (select count(*) from {}_tenant.sessions) from sessions",
        world.name
    );
    let states: Vec<String> = world.rows("select distinct state from sessions").await;
    assert_eq!(
        world.rows::<(u32, u32, u32)>(&query).await,
        [(count, pools, count)],
        "{states:#?}"
    );
}

/// Makes each method use the connection of the previous one.
fn one_connection(world: &World) -> MariaDbOptions {
    MariaDbOptions {
        connections: 1,
        finishing_connections: 1,
        ..world.options()
    }
}

async fn decide_twice(manager: &impl ResourceManager, operation: Bytes) {
    for number in [1, 3] {
        commit(manager, number, yes(manager, number, operation.clone()).await).await;
        abort(
            manager,
            number + 1,
            Some(yes(manager, number + 1, operation.clone()).await),
        )
        .await;
    }
}

#[tokio::test]
async fn each_method_of_a_reservation_starts_from_the_same_session() {
    let world = world_with_tenant("same_session").await;
    let manager = world.reserving_with(one_connection(&world)).await;
    decide_twice(&manager, script(&world.name)).await;
    assert_same_sessions(&world, 8, 2).await;
}

#[tokio::test]
async fn each_method_of_a_shared_journal_starts_from_the_same_session() {
    let world = world_with_tenant("same_shared").await;
    let process = ReservingProcess::start_with(one_connection(&world), "127.0.0.1:1").await;
    for number in [1, 2] {
        process.promise_operation(number, script(&world.name)).await;
        commit(&process.manager, number, Bytes::new()).await;
    }
    assert_same_sessions(&world, 4, 2).await;
}

#[tokio::test]
async fn each_xa_branch_starts_from_the_same_session() {
    let world = world_with_tenant("same_xa").await;
    let mut options = one_connection(&world);
    // On MariaDB an exhausted pool would close the connection of each promise.
    options.connections = by_flavor(2, 1);
    let manager = world.preparing_with(options).await;
    let mut reserve = changes(&world.name);
    // MySQL allows no temporary tables in an XA transaction.
    reserve.retain(|statement| !statement.contains("temporary"));
    decide_twice(
        &manager,
        Script {
            reserve,
            ..Script::default()
        }
        .bytes(),
    )
    .await;
    assert_same_sessions(&world, 2, 1).await;
}

#[tokio::test]
async fn each_hold_starts_from_the_same_session() {
    let world = world_with_tenant("same_holds").await;
    let manager = world.reserving_with(one_connection(&world)).await;
    let (holds, carts) = (manager.holds().await.unwrap(), ["a", "b"].map(id));
    for cart in &carts {
        assert_eq!(
            holds.hold(cart, script(&world.name), HOUR).await.unwrap(),
            Vote::Yes
        );
        assert!(holds.release(cart).await.unwrap());
    }
    assert_same_sessions(&world, 4, 1).await;

    // The holds of one order share an SQL transaction.
    let confirm = vec![
        "insert into sold values ('lamp')".to_owned(),
        "use same_holds_tenant".to_owned(),
    ];
    let sale = Script {
        confirm,
        ..Script::default()
    };
    for cart in &carts {
        assert_eq!(holds.hold(cart, sale.bytes(), HOUR).await.unwrap(), Vote::Yes);
    }
    commit(
        &manager,
        1,
        yes(&manager, 1, Operation::of_holds(&carts).to_shared()).await,
    )
    .await;
    assert_eq!(world.lamps().await, (20, 2));
}

#[tokio::test]
async fn a_failed_method_leaves_neither_its_named_lock_nor_its_temporary_table() {
    let world = World::new("leftovers").await;
    let manager = world.reserving_with(one_connection(&world)).await;
    let work = [
        "do get_lock('leftovers', 0)",
        "create temporary table work (a int)",
        "signal sqlstate '45000'",
    ];
    no(&manager, 1, Script::new(&work).bytes()).await;
    world.wait_until("select is_free_lock('leftovers')").await;
    yes(&manager, 2, Script::new(&work[..2]).bytes()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_variables_of_init_connect_outlast_a_reset() {
    let server = start_server(&[(
        "init-connect",
        "set time_zone = '+03:00', group_concat_max_len = 4321",
    )]);
    let mut world = World::at(&server.url(""), "initialised").await;
    // The server runs `init_connect` only for unprivileged users.
    world
        .run("create user initialised; grant all on initialised.* to initialised")
        .await;
    world.url = world.url.replace("root@", "initialised@");
    let manager = world.reserving_with(one_connection(&world)).await;
    let record = Script::new(&["insert into sold values (concat(@@time_zone, ' ', @@group_concat_max_len))"]);
    for number in [1, 2] {
        yes(&manager, number, record.bytes()).await;
    }
    assert_eq!(
        world.rows::<String>("select item from sold").await,
        ["+03:00 4321"; 2]
    );
}
