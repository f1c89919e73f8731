//! The tables of the outbox, and the limits of messages.

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use tokio::time::timeout;
use unanimo_harness::Log;
use unanimo_messages::{Event, MAX_PAYLOAD, Outbox, Relay, RelayOptions};
use unanimo_service_database::servers::TIMEOUT;

use super::broker::RefusingBroker;
use super::support::{RELAY, RESTORE, TestOutbox, event, on_both_databases, postgres};

on_both_databases![
    a_process_starts_while_a_transaction_has_messages,
    invalid_messages_are_refused_client_side,
    a_relay_waits_until_its_table_is_safe,
    a_service_can_send_as_soon_as_its_relay_has_started
];

/// The columns of an outbox table in the manual of Debezium's event router: name, type, length, and whether
/// it may be null. The payload is JSON there by default, and of any type with `BinaryDataConverter`.
const DEBEZIUM: [(&str, &str, Option<i32>, &str); 5] = [
    ("id", "uuid", None, "NO"),
    ("aggregatetype", "character varying", Some(255), "NO"),
    ("aggregateid", "character varying", Some(255), "NO"),
    ("type", "character varying", Some(255), "NO"),
    ("payload", "bytea", None, "YES"),
];

#[tokio::test]
async fn debezium_could_read_the_table() {
    let world = TestOutbox::postgres("debezium").await;
    let columns = "select column_name::text, data_type::text, character_maximum_length::int, is_nullable::text \
                   from information_schema.columns where table_schema = 'debezium' and table_name = 'unanimo_outbox' \
                   order by ordinal_position";
    let found = postgres(&world.url).await.query(columns, &[]).await.unwrap();
    let found: Vec<(String, String, Option<i32>, String)> = found
        .iter()
        .map(|row| (row.get(0), row.get(1), row.get(2), row.get(3)))
        .collect();
    for ((name, kind, length, nullable), found) in DEBEZIUM.iter().zip(&found) {
        let expected = (
            (*name).to_owned(),
            (*kind).to_owned(),
            *length,
            (*nullable).to_owned(),
        );
        assert_eq!(*found, expected);
    }
    // Further columns do not matter: the router ignores them unless it is configured otherwise.
    assert!(found.len() > DEBEZIUM.len());
}

/// MariaDB 10.6 has no type for UUIDs.
#[tokio::test]
async fn debezium_could_read_the_table_on_mariadb() {
    let world = TestOutbox::mariadb("debezium").await;
    let columns = "select column_name, column_type, is_nullable from information_schema.columns \
                   where table_schema = 'debezium' and table_name = 'unanimo_outbox' order by ordinal_position limit 5";
    let mut connection = Conn::from_url(&world.url).await.unwrap();
    let found: Vec<(String, String, String)> = connection.query(columns).await.unwrap();
    let types = [
        "char(36)",
        "varchar(255)",
        "varchar(255)",
        "varchar(255)",
        "longblob",
    ];
    let expected = DEBEZIUM.iter().zip(types);
    let expected =
        expected.map(|((name, .., nullable), kind)| ((*name).into(), kind.into(), (*nullable).into()));
    assert_eq!(found, expected.collect::<Vec<(String, String, String)>>());
}

#[tokio::test]
async fn messages_of_a_restored_dump_are_sent_in_order() {
    let world = TestOutbox::postgres("restored").await;
    world.commit("a1 a2").await;
    // Simulates a restore from a dump: the row has a transaction id of another server, which is higher than
    // any id of this server.
    let restore = "update unanimo_outbox set written_by = '99999999999' where position = 1";
    world.connect().await.run(restore).await;
    world.commit("a3").await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    assert_eq!(broker.texts(3).await, ["a1", "a2", "a3"]);
}

#[tokio::test]
async fn a_large_restored_backlog_is_adopted_in_batches() {
    let world = TestOutbox::postgres("restored_backlog").await;
    world.commit("a1").await;
    // The first message has the highest id, so it is in the last batch. The trigger simulates the statement
    // timeout.
    let restore = "update unanimo_outbox set written_by = '100000000000'; \
         insert into unanimo_outbox (id, aggregatetype, aggregateid, type, payload, written_by) \
         select gen_random_uuid(), 'orders', 'a', 'OrderPlaced', 'a2', '99999999999' from generate_series(1, 10001); \
         create function limit_rows() returns trigger language plpgsql as \
         'begin assert (select count(*) from changed) <= 10000; return null; end'; \
         create trigger limit_rows after update on unanimo_outbox referencing new table as changed execute function limit_rows()";
    let mut sql = world.connect().await;
    sql.run(restore).await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    assert_eq!(broker.texts(2).await[..2], ["a1", "a2"]);
    sql.run(
        "do 'begin assert not exists (select from unanimo_outbox where written_by >= ''99999999999''); end'",
    )
    .await;
}

#[tokio::test]
async fn a_running_relay_sends_the_messages_of_a_recreated_table() {
    let world = TestOutbox::postgres("recreated").await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    world.commit("a1").await;
    broker.texts(1).await;
    world.connect().await.run(RESTORE).await;
    world.commit("a3").await;
    assert_eq!(broker.texts(2).await[1], "a2");
    assert_eq!(broker.texts(3).await, ["a1", "a2", "a3"]);
}

#[tokio::test]
async fn a_recreated_table_has_one_active_relay() {
    let world = TestOutbox::postgres("recreated_lock").await;
    let active = format!("select count(*) from ({RELAY}) relay");
    let _relay = world.relay(&RefusingBroker::default()).await;
    world.wait_for(&active, 1).await;
    let _standby = world.relay(&RefusingBroker::default()).await;
    let mut sql = world.connect().await;
    let first = sql.number(RELAY).await;
    sql.run(RESTORE).await;
    let old_locks = format!("select count(*) from pg_locks where locktype = 'advisory' and pid = {first}");
    world.wait_for(&old_locks, 0).await;
    world.wait_for(&active, 1).await;
}

#[tokio::test]
async fn a_backlog_is_read_past_positions_that_have_no_messages() {
    let world = TestOutbox::postgres("stretches").await;
    world.commit("a1").await;
    let skip = "alter table unanimo_outbox alter position restart with 3000000";
    world.connect().await.run(skip).await;
    world.commit("a2 b3").await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let texts = broker.texts(3).await;
    assert_eq!(
        texts
            .iter()
            .filter(|text| text.starts_with('a'))
            .collect::<Vec<_>>(),
        ["a1", "a2"]
    );
}

/// The start must not wait for the open transaction, which may be a branch in doubt that only the starting
/// process can finish.
async fn a_process_starts_while_a_transaction_has_messages(world: TestOutbox) {
    let mut sender = world.connect().await;
    sender.run("begin").await;
    sender.send("a1").await.unwrap();
    let created = timeout(TIMEOUT, world.create_tables()).await;
    created.expect("create_tables must not block on an open transaction");
}

#[tokio::test]
async fn a_serializable_process_starts_while_a_transaction_has_messages() {
    let world = TestOutbox::mariadb("serial_start").await;
    let mut sender = world.connect().await;
    sender.run("begin").await;
    sender.send("a1").await.unwrap();
    let mut sql = Conn::from_url(&world.url).await.unwrap();
    let settings = "set autocommit = 0, innodb_lock_wait_timeout = 1; set session transaction isolation level serializable";
    sql.query_drop(settings).await.unwrap();
    Outbox::create_tables(&mut sql).await.unwrap();
}

#[tokio::test]
async fn missing_slots_are_restored() {
    let world = TestOutbox::mariadb("slots").await;
    let mut sql = world.connect().await;
    sql.run("update unanimo_outbox_turns set slot = 4096 where slot = 7")
        .await;
    world.create_tables().await;
    assert_eq!(
        sql.number("select count(*) from unanimo_outbox_turns").await,
        4097
    );
}

async fn a_service_can_send_as_soon_as_its_relay_has_started(world: TestOutbox) {
    let mut sql = world.connect().await;
    let tables = "unanimo_outbox, unanimo_outbox_keys, unanimo_outbox_refused, unanimo_outbox_turns, unanimo_migrations";
    sql.run(&format!("drop table if exists {tables}")).await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    sql.run("begin").await;
    sql.send("a1").await.unwrap();
    sql.run("commit").await;
    assert_eq!(broker.texts(1).await, ["a1"]);
}

async fn a_relay_waits_until_its_table_is_safe(world: TestOutbox) {
    Log::of_process();
    let (damage, remedy) = match world.url.starts_with("postgres") {
        true => ("set unlogged", "set logged"),
        false => ("engine = MyISAM", "engine = InnoDB"),
    };
    let [damage, remedy] = [damage, remedy].map(|change| format!("alter table unanimo_outbox {change}"));
    let mut sql = world.connect().await;
    sql.run(&damage).await;
    world.commit("a1").await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    Log::of_process()
        .wait_for(&["relay session failed", &remedy])
        .await;
    assert_eq!(broker.deliveries(), 0);
    sql.run(&remedy).await;
    assert_eq!(broker.texts(1).await, ["a1"]);
}

async fn invalid_messages_are_refused_client_side(world: TestOutbox) {
    let mut sql = world.connect().await;
    sql.run("begin").await;
    let (long, large) = ("ä".repeat(255), vec![b'x'; MAX_PAYLOAD]);
    let fits = Event {
        key: &long,
        kind: &long,
        payload: &large,
    };
    let (too_long, too_large) = (format!("{long}ä"), vec![b'x'; MAX_PAYLOAD + 1]);
    let outbox = Outbox::new(&long);
    for (event, expected) in [
        (
            Event {
                key: &too_long,
                ..fits
            },
            "key has 256 characters, and the limit is 255",
        ),
        (Event { key: "", ..fits }, "key is empty"),
        (Event { kind: "a\nb", ..fits }, "kind has a control character"),
        (
            Event {
                payload: &too_large,
                ..fits
            },
            "8388609 bytes, and the limit is 8388608",
        ),
    ] {
        let error = sql.send_event(&outbox, event).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let error = sql
        .send_event(&Outbox::new(&too_long), event("a1"))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("topic has 256 characters"), "{error}");
    // After a refused message the transaction continues.
    sql.send_event(&outbox, fits).await.unwrap();
    sql.run("commit").await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let message = broker.messages(1).await.remove(0);
    assert_eq!((message.topic, message.key), (long.clone(), long));
    assert_eq!(message.payload.len(), MAX_PAYLOAD);
    let without_source = Relay::start(RelayOptions::new(&world.url, ""), broker).await;
    let error = without_source.unwrap_err().to_string();
    assert!(error.contains("source is empty"), "{error}");
}
