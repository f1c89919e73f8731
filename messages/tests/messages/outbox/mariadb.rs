//! Outboxes on separate MariaDB or MySQL servers, which crash, or have unsuitable settings.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use unanimo_harness::{Flavor, Log, MariaDbServer, PortBlock};
use unanimo_messages::{
    Database as _, Event, MariaDbConnector, Message, Outbox, PublishError, Publisher, Relay, Sql as _,
};
use unanimo_service_database::servers::{TIMEOUT, connect_with_retry, folder, numbers};
use unanimo_sql::DatabasePool;
use unanimo_sql::schema::{CONSUMER, SAGAS, Schema};

use super::broker::RefusingBroker;
use super::support::{TestOutbox, event};

async fn start(name: &'static str, settings: &'static [(&'static str, &'static str)]) -> MariaDbServer {
    let start = move || MariaDbServer::start(&folder(name), settings);
    spawn_blocking(start).await.unwrap().unwrap()
}

/// Starts MariaDB even if the server under test is MySQL, for settings and statements that only MariaDB has.
fn start_mariadb(name: &str, settings: &[(&str, &str)]) -> MariaDbServer {
    MariaDbServer::start_as(Flavor::MariaDb, &folder(name), settings).unwrap()
}

/// A broker that kills the outbox's database server before it confirms a message.
#[derive(Clone)]
struct ServerKillingBroker {
    server: Arc<Mutex<MariaDbServer>>,
    has_message: Arc<Notify>,
}

impl Publisher for ServerKillingBroker {
    async fn publish(&self, _: &Message) -> Result<(), PublishError> {
        self.server.lock().unwrap().kill().unwrap();
        self.has_message.notify_one();
        Ok(())
    }
}

#[tokio::test]
async fn statements_commit_on_a_server_without_autocommit() {
    let server = start("autocommit", &[("autocommit", "0")]).await;
    let world = TestOutbox::in_database("by_hand", server.url("")).await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let consumers = MariaDbConnector::new(&world.url, None, None).unwrap();
    let mut consumer = connect_with_retry(|| consumers.connect()).await.unwrap();
    for statement in ["create table notes (number int)", "insert into notes values (1)"] {
        consumer.execute(statement, &[]).await.unwrap();
    }
    assert_eq!(
        world.connect().await.number("select count(*) from notes").await,
        1
    );
    world.commit("a1").await;
    assert_eq!(broker.texts(1).await, ["a1"]);
    // The test's own connections need autocommit, or they would keep reading their first snapshot.
    world.connect().await.run("set global autocommit = 1").await;
    world.wait_for("select count(*) from unanimo_outbox", 0).await;
}

#[tokio::test]
async fn messages_are_sent_after_the_outbox_was_truncated() {
    let (world, broker) = (TestOutbox::mariadb("truncated").await, RefusingBroker::default());
    let _relay = world.relay(&broker).await;
    world.commit("a1 a2 a3").await;
    world.wait_for("select count(*) from unanimo_outbox", 0).await;
    world.connect().await.run("truncate unanimo_outbox").await;
    world.commit("a4").await;
    assert_eq!(broker.texts(4).await, ["a1", "a2", "a3", "a4"]);
}

/// A rollback simulates a sender that has locked its slot and drawn its position, and stalls before it
/// inserts its row.
#[tokio::test]
async fn a_message_is_sent_whose_row_is_inserted_after_later_positions_were_read() {
    let server = start("interleaved", &[("innodb-autoinc-lock-mode", "2")]).await;
    let world = TestOutbox::in_database("interleaved", server.url("")).await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let mut stalled = world.connect().await;
    stalled.run("begin").await;
    stalled.send("a1").await.unwrap();
    let save = "select position, id, aggregatetype, aggregateid, type, payload into @position, @id, @topic, @key, @kind, @payload \
                from unanimo_outbox; rollback";
    stalled.run(save).await;
    let lock =
        "begin; select 1 from unanimo_outbox_turns where slot = crc32('orders a') & 4095 lock in share mode";
    stalled.run(lock).await;
    // The relay probes the slots once a second, so it does so several times while these messages are sent.
    let (begun, mut sent) = (Instant::now(), 0);
    while begun.elapsed() < Duration::from_secs(3) {
        sent += 1;
        world.commit(&format!("b{sent}")).await;
        broker.texts(sent).await;
    }
    let insert = "insert into unanimo_outbox (position, id, aggregatetype, aggregateid, type, payload) \
                  values (@position, @id, @topic, @key, @kind, @payload); commit";
    stalled.run(insert).await;
    assert_eq!(broker.texts(sent + 1).await[sent], "a1");
}

#[tokio::test]
async fn a_relay_on_galera_sends_nothing() {
    Log::of_process();
    let ports = PortBlock::claim().unwrap();
    let cluster = format!("gmcast.listen_addr=tcp://{}", ports.address(0));
    let settings = [
        ("wsrep-on", "on"),
        ("wsrep-provider", "/usr/lib/galera/libgalera_smm.so"),
        ("wsrep-provider-options", &cluster),
        ("wsrep-cluster-address", "gcomm://"),
        ("wsrep-node-address", "127.0.0.1"),
        ("binlog-format", "row"),
    ];
    let server = start_mariadb("galera", &settings);
    // The server accepts connections before its Galera cluster is formed.
    let mut connection = Conn::from_url(server.url("")).await.unwrap();
    while connection.query_drop("select 1 from mysql.user").await.is_err() {}
    let world = TestOutbox::in_database("galera", server.url("")).await;
    world.commit("a1").await;
    let broker = RefusingBroker::default();
    let relay = world.relay(&broker).await;
    Log::of_process()
        .wait_for(&["relay session failed", "use a server with a single primary"])
        .await;
    relay.stop().await;
    assert_eq!(broker.deliveries(), 0);
}

#[tokio::test]
async fn a_crash_undoes_no_transaction_whose_message_was_sent() {
    let start =
        || MariaDbServer::start_without_background_flush(env!("CARGO_TARGET_TMPDIR").as_ref(), "crash");
    let server = spawn_blocking(start).await.unwrap().unwrap();
    let world = TestOutbox::in_database("crash", server.url("")).await;
    // Simulates a commit that is visible, but not durable. The test does not use this connection again,
    // because another commit on it would flush the log.
    let mut sql = world.connect().await;
    sql.run("set global innodb_flush_log_at_trx_commit = 0; begin")
        .await;
    sql.send("a1").await.unwrap();
    sql.run("commit; set global innodb_flush_log_at_trx_commit = 1")
        .await;

    let broker = ServerKillingBroker {
        server: Arc::new(Mutex::new(server)),
        has_message: Arc::default(),
    };
    let relay = connect_with_retry(|| Relay::start(world.options(), broker.clone()))
        .await
        .unwrap();
    timeout(TIMEOUT, broker.has_message.notified()).await.unwrap();
    relay.stop().await;
    broker.server.lock().unwrap().restart().unwrap();
    let committed = "select count(*) from unanimo_outbox";
    assert_eq!(world.connect().await.number(committed).await, 1);
}

#[tokio::test]
async fn a_relay_on_a_server_without_json_table_sends_nothing() {
    Log::of_process();
    let server = start_mariadb("outdated", &[("version", "10.5.29-MariaDB")]);
    let world = TestOutbox::in_database("outdated", server.url("")).await;
    world.commit("a1").await;
    let broker = RefusingBroker::default();
    let relay = world.relay(&broker).await;
    Log::of_process()
        .wait_for(&["relay session failed", "use MariaDB 10.6 or later"])
        .await;
    relay.stop().await;
    assert_eq!(broker.deliveries(), 0);

    // The same server is too old for sagas, but not for consumers.
    static GROUPS: [&Schema; 2] = [&CONSUMER, &SAGAS];
    let database = MariaDbConnector::new(&world.url, None, None).unwrap();
    let [consumers, sagas] =
        [&GROUPS[..1], &GROUPS].map(|groups| DatabasePool::read_committed(database.clone(), 1, groups));
    connect_with_retry(|| consumers.take()).await.unwrap();
    let refusal = connect_with_retry(|| sagas.take())
        .await
        .err()
        .unwrap()
        .to_string();
    assert!(refusal.contains("version is 10.5.29-MariaDB"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_that_cannot_delete_sends_nothing() {
    Log::of_process();
    let server = start(
        "undeletable",
        &[
            ("log-bin", "changes"),
            ("binlog-format", "mixed"),
            ("sync-binlog", "1"),
        ],
    )
    .await;
    let world = TestOutbox::in_database("undeletable", server.url("")).await;
    world.commit("a1").await;
    let mut sql = world.connect().await;
    sql.run("create user sender@'%'; grant select, insert, update on undeletable.* to sender@'%'")
        .await;
    let broker = RefusingBroker::default();
    for (wrong, user, remedy, right) in [
        (
            "set global binlog_format = statement",
            "root@",
            "Run `set global binlog_format = mixed`",
            "set global binlog_format = mixed",
        ),
        (
            "set global sync_binlog = 0",
            "root@",
            "Run `set global sync_binlog = 1`",
            "set global sync_binlog = 1",
        ),
        (
            "set global read_only = 1",
            "root@",
            "Connect to the primary",
            "set global read_only = 0",
        ),
        (
            "do 0",
            "sender@",
            "delete on `undeletable`.unanimo_outbox to 'sender'@'%'",
            "do 0",
        ),
    ] {
        sql.run(wrong).await;
        let mut options = world.options();
        options.url = options.url.replace("root@", user);
        let relay = connect_with_retry(|| Relay::start(options.clone(), broker.clone()))
            .await
            .unwrap();
        Log::of_process()
            .wait_for(&["relay session failed", remedy])
            .await;
        relay.stop().await;
        sql.run(right).await;
        assert_eq!(broker.deliveries(), 0, "{remedy}");
    }
    let _relay = world.relay(&broker).await;
    world.wait_for("select count(*) from unanimo_outbox", 0).await;
    assert_eq!(broker.deliveries(), 1);
}

#[tokio::test]
async fn a_stalled_probe_of_a_table_times_out_and_is_retried() {
    let (world, broker) = (
        TestOutbox::mariadb("stalled_probe").await,
        RefusingBroker::default(),
    );
    world.commit("a1").await;
    let mut blocker = world.connect().await;
    blocker.run("lock tables unanimo_outbox write").await;
    let _relay = world.relay(&broker).await;
    let blocked = "from information_schema.processlist where db = database() and state = 'Waiting for table metadata lock'";
    world.wait_for(&format!("select count(*) {blocked}"), 1).await;
    let first = world
        .connect()
        .await
        .number(&format!("select id {blocked}"))
        .await;
    // Advances the clock past the relay's statement timeout of one minute.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(61)).await;
    tokio::time::resume();
    world
        .wait_for(&format!("select count(*) {blocked} and id > {first}"), 1)
        .await;
    blocker.run("unlock tables").await;
    assert_eq!(broker.texts(1).await, ["a1"]);
}

#[tokio::test]
async fn a_relay_ignores_the_limits_that_a_server_sets_for_sessions() {
    let server = start("limits", &[]).await;
    let world = TestOutbox::in_database("limited", server.url("")).await;
    world.commit("a1 a2 a3 a4 a5").await;
    let limits = "set global sql_safe_updates = 1, global sql_select_limit = 2";
    world.connect().await.run(limits).await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    assert_eq!(broker.texts(5).await, ["a1", "a2", "a3", "a4", "a5"]);
    world.wait_for("select count(*) from unanimo_outbox", 0).await;
}

#[tokio::test]
async fn a_backlog_above_max_join_size_is_sent() {
    let server = start("join_size", &[]).await;
    let world = TestOutbox::in_database("join_size", server.url("")).await;
    let backlog = format!(
        "insert into unanimo_outbox (id, aggregatetype, aggregateid, type) \
         select uuid(), 'orders', seq, 'Paid' from {}; set global max_join_size = 1000",
        numbers(20_000)
    );
    world.connect().await.run(&backlog).await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    assert_eq!(broker.messages(1).await[0].kind, "Paid");
}

#[tokio::test]
async fn waiting_messages_are_counted_in_one_scan_despite_outdated_statistics() {
    let server = start_mariadb("statistics", &[]);
    let world = TestOutbox::in_database("outdated", server.url("")).await;
    let mut sql = world.connect().await;
    let stop = "insert into unanimo_outbox_refused (aggregatetype, aggregateid, position, reason) \
                select aggregatetype, aggregateid, position, 'too large' from unanimo_outbox where position";
    for statement in [
        "insert into unanimo_outbox (id, aggregatetype, aggregateid, type) \
         select uuid(), 'orders', seq % 500, 'Paid' from seq_1_to_1000",
        format!("{stop} = 1").as_str(),
        "analyze table unanimo_outbox, unanimo_outbox_refused persistent for all",
        format!("{stop} between 2 and 500").as_str(),
    ] {
        sql.run(statement).await;
    }
    let reads = "select cast(sum(variable_value) as signed) from information_schema.global_status \
                 where variable_name like 'handler_read%'";
    let mut refusals = world.refusals().await;
    let before = sql.number(reads).await;
    let counts = refusals.count_behind_each().await.unwrap();
    let rows = sql.number(reads).await - before;
    assert!((1..=500).all(|number| counts.get(&number) == Some(&1)));
    assert!(rows < 20_000, "{rows} rows read");
}

#[tokio::test]
async fn keys_keep_their_characters_on_a_server_that_forces_latin1() {
    let settings = &[
        ("character-set-server", "latin1"),
        ("character-set-client-handshake", "0"),
    ];
    let server = start_mariadb("latin1", settings);
    let world = TestOutbox::in_database("latin", server.url("")).await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let event = Event {
        key: "ä木",
        ..event("a1")
    };
    let mut sql = world.connect().await;
    sql.send_event(&Outbox::new("orders"), event).await.unwrap();
    assert_eq!(broker.messages(1).await[0].key, "ä木");
}

#[tokio::test]
async fn a_message_keeps_the_id_of_the_last_insert() {
    let outbox = TestOutbox::mariadb("last_insert").await;
    let mut connection = outbox.connect().await;
    let order = "create table orders (id int primary key auto_increment) auto_increment = 77; insert into orders values ()";
    connection.run(order).await;
    connection.send("a1").await.unwrap();
    assert_eq!(connection.number("select last_insert_id()").await, 77);
}
