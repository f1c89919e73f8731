//! The relay on both databases.

use std::net::TcpListener;
use std::time::{Duration, SystemTime};

use tokio::runtime::Builder;
use tokio::sync::oneshot;
use unanimo_harness::Log;
use unanimo_messages::{Message, Outbox, Refusals, Relay, RelayOptions};

use super::broker::{Answer, RefusingBroker};
use super::support::{RELAY, TestOutbox, event, on_both_databases};

on_both_databases![
    a_message_arrives_after_its_commit,
    a_transaction_that_commits_late_is_found,
    an_open_transaction_delays_no_deletion,
    a_refused_message_stops_only_its_key,
    a_refused_message_can_be_dropped,
    a_backlog_of_a_stopped_key_blocks_no_other_key,
    a_full_queue_stops_only_its_topic,
    another_relay_takes_over,
    another_relay_takes_over_from_a_paused_one,
    a_relay_reconnects_to_its_database,
    a_backlog_keeps_its_order,
];

const WAITING: &str = "select count(*) from unanimo_outbox";
const STOPPED: &str = "select count(*) from unanimo_outbox_refused where not is_released";

async fn a_message_arrives_after_its_commit(world: TestOutbox) {
    let broker = RefusingBroker::default();
    let relay = world.relay(&broker).await;
    let mut sql = world.connect().await;
    sql.run("begin").await;
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let outbox = Outbox::new("orders").traced(parent);
    sql.send_event(&outbox, event("a1")).await.unwrap();
    // If the relay did not wait for the commit of `a1`, that message would arrive first.
    world.commit("b2").await;
    assert_eq!(broker.texts(1).await, ["b2"]);
    sql.run("commit").await;
    assert_eq!(broker.texts(2).await, ["b2", "a1"]);

    sql.run("begin").await;
    sql.send("c3").await.unwrap();
    sql.run("rollback").await;
    world.commit("d4").await;
    let messages = broker.messages(3).await;
    assert_eq!(messages[2].payload, "d4");
    let Message { id, time, .. } = messages[1].clone();
    let expected = Message {
        id: id.clone(),
        source: "shop".to_owned(),
        topic: "orders".to_owned(),
        key: "a".to_owned(),
        kind: "OrderPlaced".to_owned(),
        time,
        trace_parent: Some(parent.to_owned()),
        transaction: None,
        payload: "a1".into(),
        ..Message::default()
    };
    assert_eq!(messages[1], expected);
    assert_eq!((id.len(), &id[14..15]), (36, "7"), "{id}");
    let age = SystemTime::now().duration_since(time).unwrap();
    assert!(age < Duration::from_secs(3600), "{age:?}");
    world.wait_for(WAITING, 0).await;
    relay.stop().await;
}

async fn a_transaction_that_commits_late_is_found(world: TestOutbox) {
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let (mut late, mut rolled_back) = (world.connect().await, world.connect().await);
    for (sql, text) in [(&mut late, "a1"), (&mut rolled_back, "b2")] {
        sql.run("begin").await;
        sql.send(text).await.unwrap();
    }
    let many: Vec<String> = (0..1500)
        .map(|n| format!("{}{n}", ["c", "d", "e"][n % 3]))
        .collect();
    world.commit(&many.join(" ")).await;
    broker.texts(1500).await;
    world.wait_for(WAITING, 0).await;
    rolled_back.run("rollback").await;
    world.commit("f3").await;
    late.run("commit").await;
    world.commit("a4").await;
    let texts = broker.texts(1503).await;
    let last: Vec<&String> = texts[1500..]
        .iter()
        .filter(|text| text.starts_with('a'))
        .collect();
    assert_eq!(last, ["a1", "a4"]);
}

async fn an_open_transaction_delays_no_deletion(world: TestOutbox) {
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let mut open = world.connect().await;
    open.run("begin").await;
    open.send("a1").await.unwrap();
    world.commit("b2").await;
    assert_eq!(broker.texts(1).await, ["b2"]);
    world.wait_for(WAITING, 0).await;
    open.run("commit").await;
    assert_eq!(broker.texts(2).await, ["b2", "a1"]);
}

#[tokio::test]
async fn a_serializable_branch_in_doubt_delays_no_other_message() {
    let mut world = TestOutbox::postgres("serial_default").await;
    world.url += "%20-cdefault_transaction_isolation%3Dserializable";
    let (mut branch, mut other) = (world.connect().await, world.connect().await);
    other.run("create table stock as select 20 as free").await;
    branch.run("begin; select free from stock").await;
    branch.send("a1").await.unwrap();
    other.run("update stock set free = 19").await;
    branch.run("prepare transaction 'serializable'").await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    world.commit("b2").await;
    assert_eq!(broker.texts(1).await, ["b2"]);
    branch.run("commit prepared 'serializable'").await;
    assert_eq!(broker.texts(2).await, ["b2", "a1"]);
}

#[tokio::test]
async fn refusals_are_listed_while_a_serializable_branch_is_in_doubt() {
    let mut world = TestOutbox::postgres("serial_refusals").await;
    let broker = RefusingBroker::default();
    broker.answer("a1", Answer::Refusal);
    let _relay = world.relay(&broker).await;
    world.commit("a1 a2").await;
    world.wait_for(STOPPED, 1).await;
    world.url += "%20-cdefault_transaction_isolation%3Dserializable";
    let (mut branch, mut other) = (world.connect().await, world.connect().await);
    other.run("create table stock as select 20 as free").await;
    branch.run("begin; select free from stock").await;
    branch.send("a3").await.unwrap();
    other.run("update stock set free = 19").await;
    branch.run("prepare transaction 'serial_refusals'").await;
    let mut refusals = world.refusals().await;
    let (refused, behind) = (refusals.list(0, 10).await, refusals.count_behind_each().await);
    branch.run("commit prepared 'serial_refusals'").await;
    assert_eq!(behind.unwrap(), [(refused.unwrap()[0].number, 1)].into());
}

async fn a_refused_message_stops_only_its_key(world: TestOutbox) {
    let broker = RefusingBroker::default();
    broker.answer("a1", Answer::Refusal);
    let relay = world.relay(&broker).await;
    world.commit("a1 a2 b3").await;
    assert_eq!(broker.texts(1).await, ["b3"]);
    world.wait_for(STOPPED, 1).await;
    world.commit("a4 b5").await;
    assert_eq!(broker.texts(2).await, ["b3", "b5"]);
    relay.stop().await;

    // A new relay reads the outbox from its beginning.
    let relay = world.relay(&broker).await;
    world.commit("a6 b7").await;
    assert_eq!(broker.texts(3).await, ["b3", "b5", "b7"]);
    broker.confirm("a1");
    let mut refusals = world.refusals().await;
    let refused = refusals.list(0, 10).await.unwrap();
    assert_eq!(refused.len(), 1);
    assert_eq!(refused[0].message.payload, "a1");
    assert_eq!(refused[0].reason, "a1 is not wanted");
    let number = refused[0].number;
    assert_eq!(refusals.count_behind(number).await.unwrap(), 3);
    assert_eq!(refusals.count_behind_each().await.unwrap(), [(number, 3)].into());
    assert!(refusals.retry(number).await.unwrap());
    assert!(!refusals.retry(number + 1).await.unwrap());
    assert_eq!(broker.texts(7).await[3..], ["a1", "a2", "a4", "a6"]);
    world.wait_for(WAITING, 0).await;
    relay.stop().await;
}

async fn a_refused_message_can_be_dropped(world: TestOutbox) {
    let broker = RefusingBroker::default();
    for text in ["a1", "b3"] {
        broker.answer(text, Answer::Refusal);
    }
    let _relay = world.relay(&broker).await;
    world.commit("a1 a2 b3 b4").await;
    world.wait_for(STOPPED, 2).await;
    let mut refusals = world.refusals().await;
    let refused = refusals.list(0, 10).await.unwrap();
    let [first, second] = refused.as_slice() else {
        panic!("{refused:?}");
    };
    assert_eq!(refusals.find(second.number).await.unwrap().as_ref(), Some(second));
    assert!(refusals.discard(first.number).await.unwrap());
    assert_eq!(broker.texts(1).await, ["a2"]);
    broker.confirm("b3");
    assert_eq!(refusals.retry_all().await.unwrap(), 1);
    assert_eq!(broker.texts(3).await, ["a2", "b3", "b4"]);
    assert!(refusals.list(0, 10).await.unwrap().is_empty());
}

/// The rows of the stopped key alternate with deleted rows, so the second relay finds a gap in the positions
/// after each of them.
async fn a_backlog_of_a_stopped_key_blocks_no_other_key(world: TestOutbox) {
    const PAIRS: usize = 1100;
    let broker = RefusingBroker::default();
    broker.answer("a0", Answer::Refusal);
    let pairs: Vec<String> = (0..PAIRS).map(|n| format!("a{n} b{n}")).collect();
    world.commit(&pairs.join(" ")).await;
    let sent = "delete from unanimo_outbox where aggregateid = 'b'";
    world.connect().await.run(sent).await;
    let relay = world.relay(&broker).await;
    world.wait_for(STOPPED, 1).await;
    relay.stop().await;

    let _relay = world.relay(&broker).await;
    world.commit("c1").await;
    assert_eq!(broker.texts(1).await, ["c1"]);
    assert_eq!(world.connect().await.number(STOPPED).await, 1);
}

#[tokio::test]
async fn a_refusal_is_logged_once_with_its_remedy() {
    Log::of_process();
    let world = TestOutbox::postgres("refusals_logged").await;
    let broker = RefusingBroker::default();
    broker.answer("oversized", Answer::Refusal);
    let _relay = world.relay(&broker).await;
    world.commit("oversized/a1 oversized/a2 b3").await;
    world.wait_for(STOPPED, 1).await;
    world.commit("oversized/a4 b5").await;
    assert_eq!(broker.texts(2).await, ["b3", "b5"]);
    let line = [
        "the broker refused a message",
        "topic=oversized",
        "retry or drop it",
    ];
    assert_eq!(Log::of_process().count(&line), 1);
}

async fn a_full_queue_stops_only_its_topic(world: TestOutbox) {
    let broker = RefusingBroker::default();
    broker.answer("full", Answer::QueueFull);
    let _relay = world.relay(&broker).await;
    world.commit("full/a1 full/b2 full/a3 c4").await;
    assert_eq!(broker.texts(1).await, ["c4"]);
    world.commit("full/a5 c6").await;
    assert_eq!(broker.texts(2).await, ["c4", "c6"]);
    broker.confirm("full");
    let texts = broker.texts(6).await;
    let of_a: Vec<&String> = texts.iter().filter(|text| text.starts_with("full/a")).collect();
    assert_eq!(of_a, ["full/a1", "full/a3", "full/a5"]);
    assert!(texts.contains(&"full/b2".to_owned()));
    world.wait_for(WAITING, 0).await;
}

#[tokio::test]
async fn each_cause_of_an_outage_is_logged_once() {
    Log::of_process();
    let world = TestOutbox::postgres("causes").await;
    let broker = RefusingBroker::default();
    broker.answer("causes", Answer::QueueMissing);
    let _relay = world.relay(&broker).await;
    world.commit("causes/a1").await;
    let causes = ["there is no queue causes", "the queue causes is full"];
    Log::of_process().wait_for(&["publish failed", causes[0]]).await;
    broker.answer("causes", Answer::QueueFull);
    Log::of_process().wait_for(&["publish failed", causes[1]]).await;
    broker.confirm("causes");
    Log::of_process()
        .wait_for(&["publishing resumed", "causes"])
        .await;
    assert_eq!(causes.map(|cause| Log::of_process().count(&[cause])), [1, 1]);
}

// The clock is paused, so that the test need not wait for the timeout in real time.
#[tokio::test(start_paused = true)]
async fn a_relay_does_not_wait_forever_for_a_frozen_database() {
    // Simulates a frozen server: the kernel accepts connections, but no process replies.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = frozen.local_addr().unwrap();
    let options = RelayOptions::new(format!("postgres://shop@{address}/shop"), "shop");
    let started = Relay::start(options, RefusingBroker::default()).await;
    let error = started.unwrap_err().to_string();
    assert!(error.contains("did not answer within"), "{error}");
}

async fn another_relay_takes_over(world: TestOutbox) {
    let (first, second) = (RefusingBroker::default(), RefusingBroker::default());
    let relay = world.relay(&first).await;
    world.commit("a1").await;
    first.texts(1).await;
    let _standby = world.relay(&second).await;
    world.commit("a2").await;
    first.texts(2).await;
    relay.stop().await;
    world.commit("a3").await;
    assert_eq!(
        second.texts(1).await,
        ["a3"],
        "confirmed messages must not be resent"
    );
}

async fn another_relay_takes_over_from_a_paused_one(world: TestOutbox) {
    let (outbox, (paused, is_paused), (_exit, exits)) =
        (world.clone(), oneshot::channel(), oneshot::channel::<()>());
    // A runtime without worker threads simulates the process: it runs only within `block_on`, and keeps its
    // connections.
    std::thread::spawn(move || {
        let process = Builder::new_current_thread().enable_all().build().unwrap();
        let _relay = process.block_on(async {
            let relay = outbox.relay(&RefusingBroker::default()).await;
            outbox.commit("a1").await;
            outbox.wait_for(WAITING, 0).await;
            relay
        });
        paused.send(()).unwrap();
        let _ = exits.blocking_recv();
    });
    is_paused.await.unwrap();
    let broker = RefusingBroker::default();
    let _standby = world.relay(&broker).await;
    world.commit("a2").await;
    assert_eq!(broker.texts(1).await, ["a2"]);
}

async fn a_relay_reconnects_to_its_database(world: TestOutbox) {
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    world.commit("a1").await;
    broker.texts(1).await;
    let mut sql = world.connect().await;
    match world.url.starts_with("postgres") {
        true => {
            let end = format!("select pg_terminate_backend(pid) from ({RELAY}) relay");
            sql.run(&end).await;
        }
        false => {
            let holder = "select is_used_lock(concat('unanimo_outbox/', /*M! md5(database()) */ /*!80000 left(sha2(database(), 256), 32) */))";
            let holder = sql.number(holder).await;
            sql.run(&format!("kill {holder}")).await;
        }
    }
    world.commit("a2").await;
    assert_eq!(broker.texts(2).await, ["a1", "a2"]);
}

async fn a_backlog_keeps_its_order(world: TestOutbox) {
    const KEYS: &str = "abcdefghijklmnopqrstuvwxyz";
    let texts: Vec<String> = (0..4000)
        .map(|n| format!("{}{n}", char::from(KEYS.as_bytes()[n * 7 % 26])))
        .collect();
    for some in texts.chunks(500) {
        world.commit(&some.join(" ")).await;
    }
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let arrived = broker.texts(texts.len()).await;
    let of_key = |texts: &[String], key: char| -> Vec<String> {
        let texts = texts.iter().filter(|text| text.starts_with(key));
        texts.cloned().collect()
    };
    for key in KEYS.chars() {
        assert_eq!(of_key(&arrived, key), of_key(&texts, key));
    }
    world.wait_for(WAITING, 0).await;
}

/// The driver would return the reply of the cancelled statement to the next one.
#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_discard_ends_the_use_of_a_connection_to_mariadb() {
    let world = TestOutbox::mariadb("cancelled_discard").await;
    let broker = RefusingBroker::default();
    broker.answer("a1", Answer::Refusal);
    let _relay = world.relay(&broker).await;
    world.commit("a1").await;
    world.wait_for(STOPPED, 1).await;
    let (mut refusals, mut locking) = (world.refusals().await, world.connect().await);
    let number = refusals.list(0, 1).await.unwrap()[0].number;
    locking
        .run("begin; select 1 from unanimo_outbox for update")
        .await;
    let blocked = format!(
        "select count(*) from information_schema.processlist where db = database() and info like 'delete % position = {number}'"
    );
    tokio::select! {
        discarded = refusals.discard(number) => panic!("{discarded:?}"),
        () = world.wait_for(&blocked, 1) => {}
    }
    locking.run("rollback").await;
    let errors = [refusals.list(0, 1).await.err(), refusals.retry_all().await.err()];
    for error in errors {
        assert!(error.unwrap().to_string().contains("connect again"));
    }
}

/// Cancels a `discard` in the middle of its transaction on PostgreSQL.
async fn cancel_discard(world: &TestOutbox, refusals: &mut Refusals, number: i64) {
    let mut locking = world.connect().await;
    locking.run("begin; select from unanimo_outbox for update").await;
    let process = locking.number("select pg_backend_pid()::bigint").await;
    let blocked =
        format!("select count(*) from pg_stat_activity where {process} = any(pg_blocking_pids(pid))");
    tokio::select! {
        discarded = refusals.discard(number) => panic!("{discarded:?}"),
        () = world.wait_for(&blocked, 1) => {}
    }
    locking.run("rollback").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_takes_effect_after_a_cancelled_discard() {
    let world = TestOutbox::postgres("cancelled_discard").await;
    let broker = RefusingBroker::default();
    broker.answer("a1", Answer::Refusal);
    let _relay = world.relay(&broker).await;
    world.commit("a1 a2").await;
    world.wait_for(STOPPED, 1).await;
    let mut refusals = world.refusals().await;
    let number = refusals.list(0, 1).await.unwrap()[0].number;
    cancel_discard(&world, &mut refusals, number).await;
    broker.confirm("a1");
    assert_eq!(refusals.retry_all().await.unwrap(), 1);
    assert_eq!(broker.texts(2).await, ["a1", "a2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_do_not_see_a_cancelled_discard() {
    let world = TestOutbox::postgres("read_after_discard").await;
    let broker = RefusingBroker::default();
    broker.answer("a1", Answer::Refusal);
    let _relay = world.relay(&broker).await;
    world.commit("a1 a2").await;
    world.wait_for(STOPPED, 1).await;
    let mut refusals = world.refusals().await;
    let number = refusals.list(0, 1).await.unwrap()[0].number;
    cancel_discard(&world, &mut refusals, number).await;
    assert!(refusals.find(number).await.unwrap().is_some());
    cancel_discard(&world, &mut refusals, number).await;
    assert_eq!(refusals.count_behind_each().await.unwrap(), [(number, 1)].into());
}
