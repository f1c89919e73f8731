//! PgBouncer between a service and its database.

use futures::future::join_all;
use unanimo_harness::{PgBouncerServer, PortBlock, Proxy, ProxyOptions};
use unanimo_participant::{Preparation, ResourceManager as _};
use unanimo_postgres::HoldId;

use crate::dialect::SERVER;
use crate::driver::Postgres;
use crate::session_state::check_operations;
use crate::support::{
    Script, Scripts, TIMEOUT, World, commit, connect, no, take_seat, transaction, vote, yes,
};

/// The setting that puts the test's schema on the `search_path`. PgBouncer refuses the startup option that
/// the other tests use.
#[derive(Clone, Copy)]
enum PathSource {
    Role,
    ConnectQuery,
}

/// PgBouncer in front of the common server. Dropping the value ends PgBouncer.
pub(crate) struct Pooler {
    server: PgBouncerServer,
    /// For other hosts of a connection string.
    ports: PortBlock,
}

impl Pooler {
    /// Starts PgBouncer, and connects the test's participant through it, with a separate database user.
    pub(crate) async fn start(name: &str, mode: &str) -> (Self, World) {
        Self::start_with(name, mode, "extra_float_digits", PathSource::Role).await
    }

    /// Like [`start`](Self::start), for a pooler that drops the `ignored` startup parameters instead of
    /// refusing them.
    async fn start_with(name: &str, mode: &str, ignored: &str, source: PathSource) -> (Self, World) {
        let mut world = World::new(name).await;
        let (path, connect_query) = match source {
            PathSource::Role => (name, String::new()),
            // The server's default path would include the schema, because it has the user's name.
            PathSource::ConnectQuery => ("public", format!(" connect_query='set search_path = {name}'")),
        };
        let user = format!("create role {name} superuser login; alter role {name} set search_path = {path}");
        world.run(&user).await;
        let (folder, port) = {
            let server = SERVER.lock().unwrap();
            (server.folder().join(name), server.port())
        };
        let target = format!("port={port} user={name}{connect_query}");
        let settings = [("pool_mode", mode), ("ignore_startup_parameters", ignored)];
        let server = PgBouncerServer::start(&folder, &target, &settings).unwrap();
        world.url = format!(
            "postgres://{name}@{}/postgres?connect_timeout=60",
            server.address()
        );
        let ports = PortBlock::claim().unwrap();
        (Self { server, ports }, world)
    }
}

/// Leaves prepared statements in some of the pooler's sessions, as other processes would, under the names
/// that this driver will use.
async fn leave_statements(world: &World) {
    let clients = join_all((0..4).map(|_| connect(&world.url))).await;
    // Prepares a statement to learn the driver's current statement number: one counter numbers the statements
    // of all its connections.
    let own = world.client.prepare("select 1").await.unwrap();
    let own = format!("{own:?}");
    let (_, rest) = own.split_once("name: \"s").unwrap();
    let (number, _) = rest.split_once('"').unwrap();
    let first: u64 = number.parse().unwrap();
    let leave = format!(
        "do $$ begin for n in {first}..{} loop execute format('prepare s%s as select 1', n); end loop; \
         for n in 1..50 loop execute format('prepare sqlx_s_%s as select 1', n); end loop; end $$",
        first + 5000
    );
    for client in &clients {
        client.batch_execute("begin").await.unwrap();
    }
    for client in &clients {
        client.batch_execute(&leave).await.unwrap();
    }
    for client in &clients {
        client.batch_execute("commit").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_transaction_may_run_in_another_session() {
    let (_pooler, world) = Pooler::start("pooled", "transaction").await;
    let types = "create type mood as enum ('glad', 'sad'); create type other_mood as enum ('glad', 'sad');
                 create table moods (mood mood)";
    world.run(types).await;
    leave_statements(&world).await;
    let earlier = world.preparing().await;
    let operation = |seat: u32| {
        // Types that the driver has to look up.
        let mood = ["mood", "mood::text::other_mood"][seat as usize % 2];
        let feel = &format!("insert into moods values ('glad') returning {mood}");
        let seat = format!("insert into seats values ({seat}, 'someone')");
        Script::new(&[&seat, feel, feel]).bytes()
    };
    let mut redo = Vec::new();
    for number in 1..=6 {
        redo.push(yes(&earlier, number.into(), operation(number)).await);
    }
    let more = (7..=20).map(|number| yes(&earlier, number.into(), operation(number)));
    redo.extend(join_all(more).await);
    let read = Script::new(&["select * from moods"]).bytes();
    assert_eq!(vote(&earlier, 21, read).await, Preparation::ReadOnly);
    commit(&earlier, 1, redo[0].clone()).await;
    earlier.abort(transaction(2), None).await.unwrap();

    // A restart ends this participant's open SQL transaction, but not that of another client, which has no
    // `application_name`.
    let open = take_seat(30);
    earlier.prepare(transaction(30), open).await.unwrap();
    let other = connect(&world.url).await;
    other.batch_execute("begin; create table other ()").await.unwrap();
    let postgres = world.preparing().await;
    other.batch_execute("commit").await.unwrap();
    assert_eq!(postgres.prepared().await.unwrap().len(), 18);
    for (number, redo) in (3..=20).zip(redo.split_off(2)) {
        commit(&postgres, number, redo.clone()).await;
        // A repeated commit succeeds because it finds the mark, the row that was committed with the effects.
        commit(&postgres, number, redo).await;
    }
    let seats: Vec<i32> = (1..=20).filter(|seat| *seat != 2).collect();
    assert_eq!(world.taken().await, seats);
    assert_eq!(world.count_prepared().await, 0);
    yes(&postgres, 31, take_seat(30)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reservations_pass_through_a_pooler() {
    let (_pooler, world) = Pooler::start("pooled_plans", "transaction").await;
    let postgres = Postgres::connect_with(world.options()).await.unwrap();
    let postgres = postgres.reservation(Scripts);
    postgres.prepared().await.unwrap();
    let plan = |seat: u32| {
        let take = format!("insert into seats values ({seat}, 'held')");
        let confirm = format!("update seats set traveller = 'someone' where seat = {seat}");
        let cancel = format!("delete from seats where seat = {seat}");
        Script::of_methods([&[&take], &[&confirm], &[&cancel]]).bytes()
    };
    let plans = (1..=8).map(|number| yes(&postgres, number.into(), plan(number)));
    let redo = join_all(plans).await;
    for (number, redo) in (1..=4).zip(redo) {
        commit(&postgres, number, redo).await;
    }
    for number in 5..=8 {
        postgres.abort(transaction(number), None).await.unwrap();
    }
    world
        .wait_until("select count(*) = 4 and bool_and(traveller = 'someone') from seats")
        .await;
}

/// A connection string that lists `host` first and the common server second.
fn url_with_first_host(host: &str, user: &str) -> String {
    let server = SERVER.lock().unwrap().port();
    format!("postgres://{user}@{host},127.0.0.1:{server}/postgres?connect_timeout=60")
}

/// The first host is a pooler that allows no transactions.
#[tokio::test(flavor = "multi_thread")]
async fn a_pooler_is_skipped_if_the_connection_string_also_names_a_server() {
    let (pooler, mut world) = Pooler::start("pooled_beside", "statement").await;
    world.url = url_with_first_host(&pooler.server.address(), "pooled_beside");
    let postgres = world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    commit(&postgres, 1, redo).await;
    assert_eq!(world.taken().await, [1]);
}

/// Nothing listens on the last host. Its connection error must not hide the refusal that identifies the first
/// host as a pooler.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_two_poolers_may_be_down() {
    let (pooler, mut world) = Pooler::start("pooled_twice", "transaction").await;
    let [first, last] = [pooler.server.address(), pooler.ports.address(0)];
    world.url = format!("postgres://pooled_twice@{first},{last}/postgres?connect_timeout=60");
    let postgres = world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    commit(&postgres, 1, redo).await;
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pooler_that_replaces_a_server_is_refused() {
    let ignored = "extra_float_digits, options";
    let (pooler, mut world) =
        Pooler::start_with("pooled_later", "transaction", ignored, PathSource::Role).await;
    // Nothing listens on the first host yet.
    let [address, first] = [pooler.server.address(), pooler.ports.address(0)];
    world.url = url_with_first_host(&first, "pooled_later");
    let postgres = world.preparing().await;
    // The open branch occupies the connection that was opened at the start.
    postgres.prepare(transaction(1), take_seat(1)).await.unwrap();

    let listen = Some(first);
    Proxy::start_with(&address, ProxyOptions { listen, tls: None }).await;
    let refused = postgres.prepare(transaction(2), take_seat(2)).await;
    let error = refused.unwrap_err().to_string();
    assert!(error.contains("leads to a pooler"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_may_set_its_search_path_behind_a_pooler() {
    let (_pooler, world) = Pooler::start("pooled_path", "transaction").await;
    let postgres = world.preparing().await;
    let script = [
        "set local search_path = public",
        "insert into pooled_path.seats values (1, 'a')",
    ];
    let redo = yes(&postgres, 1, Script::new(&script).bytes()).await;
    commit(&postgres, 1, redo).await;
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_refuses_a_commit_behind_a_pooler() {
    let (_pooler, world) = Pooler::start("pooled_commit", "transaction").await;
    let script = Script::new(&["begin", "insert into seats values (1, 'a')", "commit"]);
    let reason = no(&world.preparing().await, 1, script.bytes()).await;
    assert!(reason.contains("tried to commit"), "{reason}");
    assert!(world.taken().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poolers_sessions_keep_their_own_settings_and_get_none_of_a_borrower() {
    let (ignored, source) = ("extra_float_digits", PathSource::ConnectQuery);
    let (_pooler, world) = Pooler::start_with("pooled_reset", "transaction", ignored, source).await;
    check_operations(&world).await;
    // The pooler takes its sessions in turn.
    let client = connect(&world.url).await;
    for _ in 0..30 {
        let read = "select concat(current_setting('search_path'), current_setting('app.tenant', true), \
                    ' ', current_user, ' ', current_setting('lock_timeout'))";
        let rows = client.query_typed(read, &[]).await.unwrap();
        assert_eq!(rows[0].get::<_, &str>(0), "pooled_reset pooled_reset 0");
    }
}

/// `set search_path to default` returns to the role's path, which lacks the library's tables.
#[tokio::test(flavor = "multi_thread")]
async fn the_search_path_may_come_from_the_poolers_connect_query() {
    let (ignored, source) = ("extra_float_digits", PathSource::ConnectQuery);
    let (_pooler, world) = Pooler::start_with("pooled_query", "transaction", ignored, source).await;
    let postgres = world.preparing().await;
    let script = [
        "set local search_path = public",
        "insert into pooled_query.seats values (2, 'a')",
    ];
    for (number, operation) in [(1, take_seat(1)), (2, Script::new(&script).bytes())] {
        let redo = yes(&postgres, number, operation).await;
        commit(&postgres, number, redo).await;
    }
    assert_eq!(world.taken().await, [1, 2]);
}

#[tokio::test]
async fn a_cancelled_hold_leaves_no_session_waiting_behind_a_pooler() {
    let (_pooler, world) = Pooler::start("cancelled_holds", "transaction").await;
    let holds = world.reserving().await.holds().await.unwrap();
    let lock = "select pg_advisory_xact_lock(918273)";
    world.run("select pg_advisory_lock(918273)").await;
    let plan = Script::of_methods([&["set local lock_timeout = 0", lock], &[], &[]]).bytes();
    let waiting =
        |count| format!("select count(*) = {count} from pg_locks where objid = 918273 and not granted");
    let (hold, one) = (HoldId::new("cart").unwrap(), waiting(1));
    tokio::select! {
        ended = holds.hold(&hold, plan, TIMEOUT) => panic!("{ended:?}"),
        () = world.wait_until(&one) => {}
    }
    world.wait_until(&waiting(0)).await;
}

#[tokio::test]
async fn a_cancelled_confirm_ends_behind_a_pooler() {
    let (_pooler, world) = Pooler::start("cancelled_confirm", "transaction").await;
    let manager = world.reserving().await;
    let slow = "select pg_sleep(602)";
    let redo = yes(&manager, 1, Script::of_methods([&[], &[slow], &[]]).bytes()).await;
    let until_running = async |count| {
        let query = format!("select count(*) = {count} from pg_stat_activity where query = '{slow}'");
        world.wait_until(&query).await;
    };
    tokio::select! {
        committed = manager.commit(transaction(1), redo) => panic!("{committed:?}"),
        () = until_running(1) => {}
    }
    until_running(0).await;
}
