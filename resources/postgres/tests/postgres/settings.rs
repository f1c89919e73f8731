//! Settings of the server, its users and a pooler.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use unanimo_harness::{Log, PostgresServer, fresh_folder};
use unanimo_participant::ResourceManager as _;
use unanimo_postgres::{ConnectError, PostgresOptions, ServerError};
use unanimo_sql::postgres::connector::Connector;

use crate::dialect::{CONNECTIONS, server_url};
use crate::driver::Postgres;
use crate::pooler::Pooler;
use crate::support::{
    Script, TIMEOUT, World, commit, connect, connect_reserving, no, take_lamp, take_seat, transaction, yes,
};

async fn connect_error(options: PostgresOptions) -> ConnectError {
    Postgres::connect_with(options)
        .await
        .err()
        .expect("connect must fail")
}

#[tokio::test]
async fn a_stalled_start_check_times_out() {
    let world = World::new("stalled_check").await;
    // The check waits for this transaction when it creates the same table.
    let block = "begin; create table unanimo_marks ()";
    world.run(block).await;
    let mut start = Box::pin(connect_error(world.options()));
    let is_blocked = "select exists (select from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid)))";
    tokio::select! {
        error = &mut start => panic!("{error}"),
        () = world.wait_until(is_blocked) => {}
    }
    tokio::time::pause();
    let error = tokio::time::timeout(10 * TIMEOUT, start)
        .await
        .unwrap()
        .to_string();
    assert!(error.contains("did not answer within 60s"), "{error}");
}

#[tokio::test]
async fn wrong_settings_are_reported_with_their_remedies() {
    let world = World::new("wrong_settings").await;
    let mut options = world.options();
    let wrong = "-cdefault_transaction_read_only%3Don%20-c";
    options.url = options.url.replace("-c", wrong);
    options.connections = CONNECTIONS;
    let error = connect_error(options).await;
    let ConnectError::Server(ServerError::Settings(wrong)) = &error else {
        panic!("{error}");
    };
    let names: Vec<_> = wrong.iter().map(|wrong| wrong.name).collect();
    let expected = ["max_connections", "default_transaction_read_only"];
    assert_eq!(names, expected);
    let error = error.to_string();
    assert!(error.contains("or lower PostgresOptions::connections"), "{error}");
    assert!(
        error.contains("alter role \"postgres\" set default_transaction_read_only = off"),
        "{error}"
    );
}

#[tokio::test]
async fn a_server_without_fsync_is_refused_at_the_start_and_after_a_restart() {
    let mut server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "20")]).unwrap();
    let world = World::at(&server.url("postgres"), "without_fsync").await;
    let running = world.preparing().await;
    let redo = yes(&running, 1, take_seat(1)).await;
    server.set(&[("fsync", "off")]);
    server.restart().unwrap();
    let error = connect_error(world.options()).await.to_string();
    assert!(error.contains("alter system set fsync = on"), "{error}");
    commit(&running, 1, redo).await;
    let error = running
        .prepare(transaction(2), take_seat(2))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("fsync is off"), "{error}");
}

/// PostgreSQL has `transaction_timeout` from version 17 on.
#[tokio::test]
async fn unsafe_defaults_of_the_user_are_overridden() {
    let world = World::new("unsafe_defaults").await;
    let prepare = "create role unsafe_defaults login superuser; alter role unsafe_defaults set synchronous_commit = off;
        do $$ begin if current_setting('transaction_timeout', true) is not null then
            alter role unsafe_defaults set transaction_timeout = '1h'; end if; end $$";
    world.run(prepare).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "unsafe_defaults@");
    let postgres = world.preparing_with(options).await;
    let check = "create function check_settings() returns trigger language plpgsql as $$ begin
            assert current_setting('synchronous_commit') = 'on' and coalesce(current_setting('transaction_timeout', true), '0') = '0';
            return null; end $$;
        create trigger checked after insert or update on unanimo_marks for each row execute function check_settings()";
    world.run(check).await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    // The repeated commit updates the mark, on a connection for decisions.
    for _ in 0..2 {
        postgres.commit(transaction(1), redo.clone()).await.unwrap();
    }
}

#[tokio::test]
async fn default_options_follow_a_small_server() {
    let settings = [("max_prepared_transactions", "2"), ("max_connections", "23")];
    let server = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let world = World::at(&server.url("postgres"), "small_server").await;
    let mut options = world.options();
    options.in_flight = 4096;
    let postgres = world.preparing_with(options).await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    yes(&postgres, 2, take_seat(2)).await;
    let reason = no(&postgres, 3, take_seat(3)).await;
    assert!(
        reason.starts_with("busy:") && reason.contains("prepared transactions"),
        "{reason}"
    );
    commit(&postgres, 1, redo).await;
    yes(&postgres, 4, take_seat(3)).await;
}

#[tokio::test]
async fn a_low_connection_limit_of_the_role_is_reported() {
    let world = World::new("low_limit").await;
    let role = "create role low_limit login connection limit 10; grant all on schema low_limit to low_limit";
    world.run(role).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "low_limit@");
    options.connections = 20;
    let error = connect_error(options.clone()).await.to_string();
    let remedy = "alter role low_limit connection limit 60";
    assert!(error.contains(remedy), "{error}");
    world.run(remedy).await;
    Postgres::connect_with(options).await.unwrap();
}

#[tokio::test]
async fn reserved_connections_count_in_the_check_and_in_its_remedy() {
    let mut server = PostgresServer::start(&fresh_folder(), &[("max_connections", "20")]).unwrap();
    let world = World::at(&server.url("postgres"), "reserved_connections").await;
    let has_second_setting = "select current_setting('reserved_connections', true) is not null";
    let has_second_setting = world.client.query_one(has_second_setting, &[]).await.unwrap();
    server.set(match has_second_setting.get(0) {
        true => &[
            ("superuser_reserved_connections", "9"),
            ("reserved_connections", "9"),
        ],
        false => &[("superuser_reserved_connections", "18")],
    });
    server.restart().unwrap();
    let mut options = world.options();
    (options.connections, options.finishing_connections) = (1, 1);
    let error = connect_error(options.clone()).await.to_string();
    assert!(
        error.contains("`alter system set max_connections = 26`"),
        "{error}"
    );
    server.set(&[("max_connections", "26")]);
    server.restart().unwrap();
    Postgres::connect_with(options).await.unwrap();
}

#[tokio::test]
async fn holds_warn_if_their_connections_exceed_a_limit() {
    let log = Log::of_process();
    let world = World::new("hold_limit").await;
    let role =
        "create role hold_limit login connection limit 40; grant all on schema hold_limit to hold_limit";
    world.run(role).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "hold_limit@");
    let manager = connect_reserving(options).await;
    manager.holds().await.unwrap();
    assert_eq!(
        log.count(&["may open 50 connections", "alter role hold_limit"]),
        1
    );
}

#[tokio::test]
async fn a_service_with_reservations_needs_connections_for_its_decisions() {
    let world = World::new("decision_connections").await;
    let mut options = world.options();
    // With this value, `max_connections` suffices for everything except the connections that apply decisions.
    options.connections = CONNECTIONS - 20;
    let manager = connect_reserving(options).await;
    let error = manager.prepared().await.unwrap_err().to_string();
    assert!(error.contains("max_connections is 300"), "{error}");
}

/// With the default keepalives, the server would keep a process's locks for minutes to hours after the
/// process's machine loses power.
#[tokio::test]
async fn operation_sessions_have_tcp_keepalives() {
    let world = World::new("probes").await;
    let postgres = world.preparing().await;
    let note = "insert into seats values (1, current_setting('tcp_keepalives_idle'))";
    let redo = yes(&postgres, 1, Script::new(&[note]).bytes()).await;
    commit(&postgres, 1, redo).await;
    let noted = world.client.query_one("select traveller from seats", &[]).await;
    assert_eq!(noted.unwrap().get::<_, String>(0), "5");
}

#[tokio::test]
async fn a_privilege_error_includes_the_grant_statement() {
    let world = World::new("no_rights").await;
    let role = "create role no_rights login; grant usage on schema no_rights to no_rights";
    world.run(role).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "no_rights@");
    // One error has the SQL for all tables, including those that are created on first use.
    for shares_journal in [false, true] {
        options.shares_journal = shares_journal;
        let error = connect_error(options.clone()).await;
        let ConnectError::Server(ServerError::Table { sql, .. }) = &error else {
            panic!("{error}");
        };
        assert!(error.to_string().contains("in the database postgres"), "{error}");
        // An administrator's session does not have the service's path.
        let as_administrator = format!("set search_path = public; {sql}");
        world.run(&as_administrator).await;
        let manager = connect_reserving(options.clone()).await;
        manager.holds().await.unwrap();
        if !shares_journal {
            manager.prepared().await.unwrap();
            manager.binding_table().unwrap().open().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_refused_role_creates_no_table_for_later_use() {
    let world = World::new("wrong_role").await;
    Postgres::connect_with(world.options()).await.unwrap();
    let role = "create role wrong_role login; grant all on schema wrong_role to wrong_role";
    world.run(role).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "wrong_role@");
    let error = connect_error(options).await.to_string();
    assert!(error.contains("privileges are missing"), "{error}");
    let owned = "select tablename from pg_tables where tableowner = 'wrong_role'";
    assert!(world.client.query(owned, &[]).await.unwrap().is_empty());
}

#[tokio::test]
async fn row_level_security_without_a_policy_is_refused() {
    let world = World::new("hidden_rows").await;
    let run = async |sql: &str| world.run(sql).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "hidden_rows@");
    run("create role hidden_rows login; grant all on schema hidden_rows to hidden_rows").await;
    Postgres::connect_with(options.clone()).await.unwrap();
    let hide = "alter table hidden_rows.unanimo_marks enable row level security, force row level security";
    run(hide).await;
    let error = connect_error(options.clone()).await;
    let ConnectError::Server(ServerError::Table { sql, .. }) = &error else {
        panic!("{error}");
    };
    for remedy in [
        sql,
        "create policy all_rows on hidden_rows.unanimo_marks using (true)",
    ] {
        run(&format!("{hide}; set search_path = public; {remedy}")).await;
        Postgres::connect_with(options.clone()).await.unwrap();
    }
}

#[tokio::test]
async fn an_unlogged_table_of_the_library_is_refused() {
    let world = World::new("unlogged_marks").await;
    let create = format!(
        "{}; alter table unanimo_marks set unlogged",
        unanimo_postgres::tables()
    );
    world.run(&create).await;
    let error = connect_error(world.options()).await;
    let ConnectError::Server(ServerError::Table { sql, .. }) = &error else {
        panic!("{error}");
    };
    world.run(sql).await;
    world.preparing().await;
}

#[tokio::test]
async fn a_schema_that_the_role_may_not_use_is_named() {
    let world = World::new("no_usage").await;
    world.run("create role no_usage login").await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "no_usage@");
    let error = connect_error(options).await.to_string();
    assert!(
        error.contains("has no usable schema in its search_path (no_usage)"),
        "{error}"
    );
}

#[tokio::test]
async fn a_participant_with_a_folder_needs_the_timeline_at_its_start() {
    let server = server_url().await;
    // A database of its own, because the privileges of a function apply to one database.
    connect(&server)
        .await
        .batch_execute("create database no_timeline")
        .await
        .unwrap();
    let (address, _) = server.rsplit_once('/').unwrap();
    let world = World::at(&format!("{address}/no_timeline"), "no_timeline").await;
    let role = "create role no_timeline login; grant all on schema no_timeline to no_timeline;
                revoke execute on function pg_current_wal_lsn() from public";
    world.run(role).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "no_timeline@");
    let error = connect_error(options.clone()).await;
    assert!(
        matches!(error, ConnectError::Server(ServerError::Timeline(_))),
        "{error}"
    );
    options.shares_journal = true;
    Postgres::connect_with(options).await.unwrap();
}

#[tokio::test]
async fn every_connection_of_the_library_detects_a_dead_client() {
    let world = World::new("keepalive").await;
    let postgres = world.preparing().await;
    let record = "create table keepalives (idle text);
        create function record() returns trigger language plpgsql
            as $$ begin insert into keepalives values (current_setting('tcp_keepalives_idle')); return null; end $$;
        create trigger record after delete on unanimo_marks execute function record()";
    world.run(record).await;
    postgres.forget(&[transaction(1)]).await.unwrap();
    let idle = world
        .client
        .query_one("select array_agg(distinct idle) from keepalives", &[]);
    assert_eq!(idle.await.unwrap().get::<_, Vec<String>>(0), ["5"]);
}

#[tokio::test]
async fn a_table_of_the_library_without_its_primary_key_is_refused() {
    let world = World::new("half_restored").await;
    world.run("create table unanimo_marks (participant text)").await;
    let error = connect_error(world.options()).await.to_string();
    for expected in [
        "unanimo_marks has no primary key",
        "primary key (participant, transaction)",
    ] {
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_table_of_the_library_with_partitions_or_children_is_refused() {
    let world = World::new("partitioned_marks").await;
    for table in ["unanimo_marks", "unanimo_processes", "unanimo_promises"] {
        let child = format!("; create table child () inherits ({table})");
        for layout in ["partition by hash (participant)", &child] {
            let create = format!("create table {table} (participant text) {layout}");
            world.run(&create).await;
            let mut options = world.options();
            options.shares_journal = true;
            let error = connect_error(options).await;
            let is_named = matches!(error, ConnectError::Server(ServerError::Partitioned { table: named }) if named == table);
            assert!(is_named, "{create}: {error}");
            let remove = format!("drop table {table} cascade");
            world.run(&remove).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pooler_is_refused_where_it_would_break_promises() {
    let (_pooler, world) = Pooler::start("pooled_session", "session").await;
    let postgres = world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    commit(&postgres, 1, redo).await;
    assert_eq!(world.taken().await, [1]);

    let mut options = world.options();
    options.role = Some("postgres".to_owned());
    let error = connect_error(options).await.to_string();
    let remedy = "run `alter role \"pooled_session\" set role = \"postgres\"`";
    assert!(error.contains(remedy), "{error}");

    let (_pooler, world) = Pooler::start("pooled_timeout", "transaction").await;
    let limit = "alter role pooled_timeout set statement_timeout = '5s'";
    world.run(limit).await;
    let end =
        "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'pooled_timeout'";
    world.run(end).await;
    let error = connect_error(world.options()).await.to_string();
    assert!(error.contains("statement_timeout is 5s"), "{error}");

    let (_pooler, world) = Pooler::start("pooled_statement", "statement").await;
    let error = connect_error(world.options()).await.to_string();
    assert!(error.contains("pool_mode is statement"), "{error}");
}

#[tokio::test]
async fn decisions_ignore_the_users_statement_timeout() {
    let world = World::new("user_timeout").await;
    let mut options = world.options();
    options.url = options.url.replace("-c", "-cstatement_timeout%3D60000%20-c");
    let manager = connect_reserving(options).await;
    // Opens a connection for decisions, and creates the table of holds.
    manager.holds().await.unwrap();
    manager.prepared().await.unwrap();
    let redo = yes(&manager, 1, take_lamp()).await;
    commit(&manager, 1, redo).await;
    let note = "create table timeouts (timeout text not null);
                create function note_timeout() returns trigger language plpgsql as
                    'begin insert into timeouts values (current_setting(''statement_timeout'')); return null; end';
                create trigger note_timeout after delete on unanimo_reservations
                    for each row execute function note_timeout()";
    world.run(note).await;
    manager.forget(&[transaction(1)]).await.unwrap();
    let timeout = world
        .client
        .query_one("select timeout from timeouts", &[])
        .await
        .unwrap();
    assert_eq!(timeout.get::<_, String>(0), "0");
}

/// If `statement_timeout` interrupted `PREPARE TRANSACTION` while it waits for a synchronous standby, the
/// server would report success although the standby lacks the promise.
#[tokio::test]
async fn prepare_overrides_unsafe_session_settings() {
    let world = World::new("promise_settings").await;
    // The insert of the mark is the last statement before `PREPARE TRANSACTION`.
    let note = "create table settings (timeout text not null, waits text not null);
                create function note_settings() returns trigger language plpgsql as
                    $$ begin
                        insert into settings
                            values (current_setting('statement_timeout'), current_setting('synchronous_commit'));
                        return null;
                    end $$;
                create trigger note_settings after insert on unanimo_marks for each row execute function note_settings()";
    let mut options = world.options();
    options.url = options.url.replace("-c", "-cstatement_timeout%3D60000%20-c");
    let postgres = world.preparing_with(options).await;
    world.run(note).await;
    let faster = [
        "set local synchronous_commit = off",
        "insert into seats values (1, 'a')",
    ];
    let redo = yes(&postgres, 1, Script::new(&faster).bytes()).await;
    commit(&postgres, 1, redo).await;
    let read = "select timeout, waits from settings";
    let noted = world.client.query_one(read, &[]).await.unwrap();
    let noted: [String; 2] = [noted.get(0), noted.get(1)];
    assert_eq!(noted, ["0", "on"]);
}

#[tokio::test]
async fn a_server_without_tls_is_refused_with_both_remedies() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        client.read_exact(&mut [0; 8]).await.unwrap();
        client.write_all(b"N").await.unwrap();
    });
    let url = format!("postgres://a:b@{address}/shop?sslmode=require");
    let error = Connector::new(&url, None, "test").await.err().unwrap();
    let error = error.to_string();
    assert!(
        error.contains("`ssl = on`") && error.contains("sslmode=disable"),
        "{error}"
    );
}
