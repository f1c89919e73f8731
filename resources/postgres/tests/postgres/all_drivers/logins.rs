//! Roles and passwords of the connections.

use std::fs;

use unanimo_participant::{ResourceError, ResourceManager as _};
use unanimo_sql::postgres::connector::Connector;

use crate::dialect::SERVER;
use crate::driver::Postgres;
use crate::support::{Script, World, commit, no, take_seat, transaction, yes};

#[tokio::test]
async fn another_user_ends_a_promise_if_both_take_the_same_role() {
    let world = World::new("rotated").await;
    let roles = "create role rotated_owner; grant all on schema rotated to rotated_owner;
                 alter table seats owner to rotated_owner;
                 create role rotated_1 login in role rotated_owner; create role rotated_2 login in role rotated_owner";
    world.run(roles).await;
    let options = |user: u32, role: Option<&str>| {
        let mut options = world.options();
        options.url = options.url.replace("postgres@", &format!("rotated_{user}@"));
        options.role = role.map(str::to_owned);
        options
    };
    let owner = Some("rotated_owner");
    let first = world.preparing_with(options(1, owner)).await;
    let redo = yes(&first, 1, take_seat(1)).await;
    drop(first);
    let closed = "select count(*) = 0 from pg_stat_activity where usename = 'rotated_1'";
    world.wait_until(closed).await;
    let without = world.preparing_with(options(2, None)).await;
    let error = without.commit(transaction(1), redo.clone()).await.unwrap_err();
    assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
    assert!(error.to_string().contains("PostgresOptions::role"), "{error}");
    drop(without);
    let second = world.preparing_with(options(2, owner)).await;
    second.commit(transaction(1), redo).await.unwrap();
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test]
async fn a_session_of_the_previous_user_names_the_missing_privilege() {
    let world = World::new("leftover").await;
    let roles = "create role leftover; grant all on schema leftover to leftover;
                 create role leftover_1 login in role leftover; create role leftover_2 login in role leftover";
    world.run(roles).await;
    let options = |user: u32| {
        let mut options = world.options();
        options.url = options.url.replace("postgres@", &format!("leftover_{user}@"));
        options.role = Some("leftover".to_owned());
        options
    };
    let _first = world.preparing_with(options(1)).await;
    let second = Postgres::connect_with(options(2)).await.unwrap();
    let error = second.prepared().await.unwrap_err().to_string();
    assert!(error.contains("Grant pg_signal_backend"), "{error}");
    world.run("grant pg_signal_backend to leftover_2").await;
    second.prepared().await.unwrap();
}

/// Services switch roles if their tables have row-level security policies for each customer.
#[tokio::test]
async fn an_operation_may_take_another_role() {
    let world = World::new("customers").await;
    let roles = "create role customer; grant usage on schema customers to customer; grant insert on seats to customer;
                 create role customers_user login in role customer; grant all on schema customers to customers_user";
    world.run(roles).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "customers_user@");
    let postgres = world.preparing_with(options).await;
    let script = ["set local role customer", "insert into seats values (1, 'a')"];
    let redo = yes(&postgres, 1, Script::new(&script).bytes()).await;
    postgres.commit(transaction(1), redo).await.unwrap();
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test]
async fn a_changed_password_needs_no_restart() {
    let world = World::new("password").await;
    let set = async |password: &str| {
        let set = format!("alter role password_user password '{password}'");
        world.run(&set).await;
    };
    let role = "create role password_user login replication; grant all on schema password to password_user;
                grant all on seats to password_user";
    world.run(role).await;
    let rules = SERVER.lock().unwrap().folder().join("data/pg_hba.conf");
    let others = fs::read_to_string(&rules).unwrap();
    fs::write(
        &rules,
        format!("host all password_user all scram-sha-256\n{others}"),
    )
    .unwrap();
    world.run("select pg_reload_conf()").await;

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "password_user@");
    options.password_file = Some(file.clone());
    let refused = Postgres::connect_with(options.clone()).await.err();
    let error = refused.unwrap().to_string();
    assert!(error.contains("cannot read the password"), "{error}");
    set("first").await;
    fs::write(&file, "wrong\n").unwrap();
    // Waits, because the server reloads its access rules asynchronously.
    while Postgres::connect_with(options.clone()).await.is_ok() {}
    fs::write(&file, "first\n").unwrap();
    let postgres = world.preparing_with(options).await;
    set("second").await;
    let close =
        "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'password_user'";
    world.run(close).await;
    let error = postgres.prepare(transaction(1), take_seat(1)).await.unwrap_err();
    assert!(
        error.to_string().contains("password authentication failed"),
        "{error}"
    );
    fs::write(&file, "\u{feff}second\r\n").unwrap();
    yes(&postgres, 2, take_seat(2)).await;
    let url = world.url.replace("postgres@", "password_user@");
    let connector = Connector::new(&url, Some(file), "log").await.unwrap();
    let mut log = connector.replicate().await.unwrap();
    assert_eq!(log.run("select current_user").await.unwrap(), "password_user");
}

#[tokio::test]
async fn deferred_triggers_see_the_role_and_the_path_of_a_tenant() {
    let world = World::new("tenants").await;
    let tenant = "create role lessee; create schema lessee authorization lessee;
        create table lessee.orders (id int); create table lessee.audit (author text);
        grant insert on lessee.orders, lessee.audit to lessee;
        create function lessee.record() returns trigger language plpgsql
            as $$ begin insert into audit values (current_user); return null; end $$;
        create constraint trigger record after insert on lessee.orders initially deferred
            for each row execute function lessee.record()";
    world.run(tenant).await;
    let order: &[&str] = &[
        "set local role lessee",
        "set local search_path = lessee",
        "insert into orders values (1)",
    ];
    let postgres = world.preparing().await;
    // Promises twice, because the second promise reuses the library's cached statement, which is a different
    // code path.
    for number in [1, 2] {
        let redo = yes(&postgres, number, Script::new(order).bytes()).await;
        postgres.commit(transaction(number), redo).await.unwrap();
    }
    let manager = World::new("reserving_tenants").await.reserving().await;
    let plan = Script::of_methods([order; 3]).bytes();
    let redo = yes(&manager, 3, plan.clone()).await;
    manager.commit(transaction(3), redo).await.unwrap();
    yes(&manager, 4, plan).await;
    manager.abort(transaction(4), None).await.unwrap();
    let authors = "select array_agg(author) from lessee.audit";
    let authors: Vec<String> = world.client.query_one(authors, &[]).await.unwrap().get(0);
    assert_eq!(authors, ["lessee"; 6]);
}

#[tokio::test]
async fn a_replication_login_reports_the_error_of_each_host() {
    let world = World::new("no_replication").await;
    world.run("create role no_replication login").await;
    // A socket that is bound but does not listen refuses connections.
    let down = tokio::net::TcpSocket::new_v4().unwrap();
    down.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let down = down.local_addr().unwrap();
    let url = world.url.replace("postgres@", "no_replication@");
    let url = url.replace("/postgres?", &format!(",{down}/postgres?"));
    let connector = Connector::new(&url, None, "log").await.unwrap();
    let error = connector.replicate().await.err().unwrap().to_string();
    // Depending on its version, the server's error contains "walsender" or "WAL sender".
    assert!(error.contains("sender"), "{error}");
    assert!(error.contains(&format!("port {}", down.port())), "{error}");
}

/// The library's cached statement names the table's schema.
#[tokio::test]
async fn a_retry_finds_marks_that_have_moved_to_another_schema() {
    let world = World::new("moved_marks").await;
    let mut options = world.options();
    options.url = options.url.replace("moved_marks", "moved_marks%2Cmarks_home");
    let postgres = world.preparing_with(options).await;
    commit(&postgres, 1, yes(&postgres, 1, take_seat(1)).await).await;
    let migration = "create schema marks_home; alter table unanimo_marks set schema marks_home";
    world.run(migration).await;
    let reason = no(&postgres, 2, take_seat(2)).await;
    assert!(reason.cause() == unanimo_core::Cause::Busy, "{reason}");
    commit(&postgres, 3, yes(&postgres, 3, take_seat(2)).await).await;
    assert_eq!(world.taken().await, [1, 2]);
}
