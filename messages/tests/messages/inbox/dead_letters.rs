//! Dead letters: messages whose handler keeps failing.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::{Barrier, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use unanimo_harness::{Log, wait_until};
use unanimo_messages::{
    BoxError, Bytes, Connection as _, Consumer, ConsumerOptions, Database as _, DeadLetter, DeadLetterError,
    DeadLetters, Dialect, Inbox, Message, Unreadable,
};
use unanimo_service_database::servers::TIMEOUT;
use unanimo_service_database::session::{Service, Session};
use unanimo_service_database::world::{World, message, take_effect};

use super::broker::Broker;
use super::consumers::quick;

const ATTEMPTS: u32 = 4;

/// A consumer that cannot handle the first message of key 0 until it is repaired.
struct Billing {
    /// The number of failed attempts.
    failures: Arc<AtomicU32>,
    stop: oneshot::Sender<()>,
    running: JoinHandle<()>,
}

impl Billing {
    fn start(world: &World, broker: &Broker, is_repaired: &Arc<AtomicBool>) -> Self {
        let inbox = Inbox::new("billing");
        let (database, marks, is_repaired) = (world.database.clone(), inbox.clone(), Arc::clone(is_repaired));
        let failures = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&failures);
        let handler = async move |message: Message| -> Result<(), BoxError> {
            let mut session = database.connect().await?;
            session.begin().await?;
            if marks.once(&mut session, &message).await? {
                take_effect(&mut session, &message).await?;
            }
            if message.id == "1" && !is_repaired.load(Ordering::Relaxed) {
                counted.fetch_add(1, Ordering::Relaxed);
                return Err("there is no customer 0".into());
            }
            session.commit().await
        };
        let options = ConsumerOptions {
            attempts: ATTEMPTS,
            // Less than the number of messages of the blocked key.
            in_flight: 5,
            ..quick()
        };
        let consumer = Consumer::new(inbox, broker.subscribe(), world.database.clone()).options(options);
        let (stop, stopped) = oneshot::channel();
        let stopped = async move { stopped.await.unwrap() };
        Self {
            failures,
            stop,
            running: tokio::spawn(consumer.run(handler, stopped)),
        }
    }

    async fn stop(self) {
        self.stop.send(()).unwrap();
        self.running.await.unwrap();
    }
}

/// Waits for a dead letter that needs an operator, with this many messages behind it.
async fn wait_for_letter(letters: &DeadLetters<Service>, waiting: u64) -> DeadLetter {
    let find = async || {
        let list = letters.list(0, 10).await.unwrap().into_iter();
        let mut given_up = list.filter(|one| one.next_attempt.is_none());
        given_up.find(|one| one.waiting == waiting)
    };
    wait_until("a dead letter", async || find().await.is_some()).await;
    find().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_fails_blocks_only_its_key() {
    for world in World::both("poison").await {
        world.expect_keys(0..4).await;
        let (broker, is_repaired) = (Broker::default(), Arc::new(AtomicBool::new(false)));
        let letters = DeadLetters::new(world.database.clone());
        let poison = Message {
            payload: Bytes::from_static(b"\0\xff"),
            trace_parent: Some("00-1".to_owned()),
            content_type: Some("text/plain".to_owned()),
            headers: [("ce-tenant".to_owned(), "Zoë\0".to_owned())].into(),
            ..message(1, 0)
        };
        broker.send([poison.clone()]);
        broker.send((2..=40).map(|number| message(number, 0)));
        broker.send((41..=70).map(|number| message(number, number % 3 + 1)));
        let billing = Billing::start(&world, &broker, &is_repaired);
        world
            .wait_for(3, "select count(*) from effects where handled = 10")
            .await;
        let letter = wait_for_letter(&letters, 39).await;
        assert_eq!((letter.attempts, letter.consumer.as_str()), (ATTEMPTS, "billing"));
        assert_eq!(letter.error, "there is no customer 0");
        let kept = letter.message.unwrap();
        assert!(kept.time <= poison.time && kept.time + Duration::from_micros(1) > poison.time);
        assert_eq!(
            kept,
            Message {
                time: kept.time,
                ..poison
            }
        );
        broker.until_empty().await;
        billing.stop().await;

        // Another process learns from the database that the key is blocked.
        broker.send([message(71, 0), message(72, 1)]);
        let billing = Billing::start(&world, &broker, &is_repaired);
        let letter = wait_for_letter(&letters, 40).await;
        world
            .wait_for(1, "select count(*) from effects where handled = 11")
            .await;
        letters.retry(letter.number).await.unwrap();
        wait_until("further attempts", async || {
            billing.failures.load(Ordering::Relaxed) >= ATTEMPTS
        })
        .await;
        wait_for_letter(&letters, 40).await;
        is_repaired.store(true, Ordering::Relaxed);
        assert_eq!(letters.retry_all("shipping").await.unwrap(), 0);
        assert_eq!(letters.retry_all("billing").await.unwrap(), 1);
        world
            .wait_for(41, "select handled from effects where message_key = 0")
            .await;
        world
            .wait_for(0, "select count(*) from unanimo_blocked_keys")
            .await;
        assert_eq!(world.integers("select max(disorder) from effects").await, [0]);
        let error = letters.retry(letter.number).await.unwrap_err();
        assert!(matches!(error, DeadLetterError::Unknown { .. }), "{error}");
        billing.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_that_cannot_be_settled_is_logged() {
    Log::of_process();
    let world = World::new(Dialect::Postgres, "unsettled").await;
    world.expect_keys(0..1).await;
    let (broker, is_repaired) = (Broker::default(), Arc::new(AtomicBool::new(false)));
    let letters = DeadLetters::new(world.database.clone());
    broker.send([message(1, 0)]);
    let billing = Billing::start(&world, &broker, &is_repaired);
    let letter = wait_for_letter(&letters, 0).await;
    let refuse = "create function refuse() returns trigger language plpgsql as 'begin raise ''letters stay''; end'; \
         create trigger refuse before delete on unanimo_dead_letters for each row execute function refuse()";
    world.run(refuse).await;
    is_repaired.store(true, Ordering::Relaxed);
    letters.retry(letter.number).await.unwrap();
    let line = ["cannot settle a dead letter", "letters stay"];
    wait_until("the log line", async || Log::of_process().count(&line) == 1).await;
    assert_eq!(world.integers("select handled from effects").await, [1]);
    billing.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_with_a_nul_and_one_id_from_two_sources_are_both_stored() {
    let world = World::new(Dialect::Postgres, "nul_sources").await;
    let broker = Broker::default();
    broker.send(["north", "south"].map(|source| Message {
        source: source.to_owned(),
        kind: "paid\0".to_owned(),
        ..message(1, 0)
    }));
    let billing = Billing::start(&world, &broker, &Arc::new(AtomicBool::new(true)));
    broker.until_empty().await;
    let letters = DeadLetters::new(world.database.clone());
    let list = letters.list(0, 10).await.unwrap();
    assert_eq!(list.len(), 2, "{list:?}");
    assert!(list.iter().all(|letter| letter.error.contains("NUL")), "{list:?}");
    billing.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mapping_reads_new_and_stored_unreadable_messages_once() {
    for world in World::both("mapped").await {
        world.run("create table mapped (number bigint not null)").await;
        let (broker, letters) = (Broker::default(), DeadLetters::new(world.database.clone()));
        let send = |position: &str, order: &str| {
            broker.send_unreadable(Unreadable {
                id: position.to_owned(),
                key: Some("ann".to_owned()),
                headers: [("order".to_owned(), order.to_owned())].into(),
                ..Unreadable::default()
            });
        };
        let is_deployed = Arc::new(AtomicBool::new(false));
        let knows = Arc::clone(&is_deployed);
        let mapping = move |unreadable: &Unreadable| {
            assert!(
                knows.load(Ordering::Relaxed),
                "a panic leaves the message unreadable"
            );
            Some(Message {
                id: unreadable.headers["order"].clone(),
                key: unreadable.key.clone()?,
                ..Message::default()
            })
        };
        let handler = async |sql: &mut Session, _: Message| -> Result<(), BoxError> {
            sql.run("insert into mapped values (1)").await
        };
        let consumer = Consumer::new(Inbox::new("mapped"), broker.subscribe(), world.database.clone());
        let consumer = consumer.map_unreadable(mapping);
        let running = tokio::spawn(consumer.run_in_transaction(handler, pending()));
        send("1", "lamp");
        broker.until_empty().await;
        is_deployed.store(true, Ordering::Relaxed);
        let stored = letters.list(0, 10).await.unwrap();
        letters.retry(stored[0].number).await.unwrap();
        world
            .wait_for(0, "select count(*) from unanimo_dead_letters")
            .await;
        assert_eq!(world.integers("select count(*) from mapped").await, [1]);
        send("2", "lamp");
        send("3", "sofa");
        broker.until_empty().await;
        assert_eq!(world.integers("select count(*) from mapped").await, [2]);
        running.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discarded_message_has_no_effect_and_frees_its_key() {
    Log::of_process();
    for (world, logged) in World::both("discards").await.into_iter().zip(1..) {
        world.expect_keys(0..1).await;
        let (broker, is_repaired) = (Broker::default(), Arc::new(AtomicBool::new(false)));
        let letters = DeadLetters::new(world.database.clone());
        let poison = message(1, 0);
        broker.send([poison.clone(), message(2, 0)]);
        broker.send_unreadable(Unreadable {
            reason: "the header ce-id is missing".to_owned(),
            id: "orders/7\0".to_owned(),
            topic: "discards".to_owned(),
            payload: Bytes::from_static(b"?"),
            ..Unreadable::default()
        });
        let billing = Billing::start(&world, &broker, &is_repaired);
        wait_for_letter(&letters, 1).await;
        broker.until_empty().await;
        let mut list = letters.list(0, 10).await.unwrap();
        list.sort_by_key(|letter| letter.message.is_err());
        let [letter, unreadable] = &list[..] else {
            panic!("{list:?}")
        };
        let line = [
            "topic=discards",
            "ce-id is missing",
            "`unanimo messages` shows it",
        ];
        assert_eq!(Log::of_process().count(&line), logged);
        letters.retry(unreadable.number).await.unwrap();
        let is_stopped = async || {
            letters
                .find(unreadable.number)
                .await
                .unwrap()
                .unwrap()
                .next_attempt
                .is_none()
        };
        wait_until("the end of the retry", is_stopped).await;
        assert_eq!(unreadable.message.clone().unwrap_err().payload, "?");
        letters.discard(unreadable.number).await.unwrap();
        letters.discard(letter.number).await.unwrap();
        world.wait_for(1, "select handled from effects").await;
        world
            .wait_for(0, "select count(*) from unanimo_dead_letters")
            .await;

        // The broker redelivers the message, as after a lost acknowledgement.
        is_repaired.store(true, Ordering::Relaxed);
        broker.send([poison, message(3, 0)]);
        world.wait_for(2, "select handled from effects").await;
        broker.until_empty().await;
        assert_eq!(world.integers("select handled, last from effects").await, [2, 3]);
        billing.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handled_message_does_not_wait_behind_a_failed_one() {
    for world in World::both("handled_before").await {
        world.expect_keys(0..1).await;
        let (broker, is_repaired) = (Broker::default(), Arc::new(AtomicBool::new(false)));
        let letters = DeadLetters::new(world.database.clone());
        let handled = message(2, 0);
        broker.send([handled.clone(), message(1, 0)]);
        let billing = Billing::start(&world, &broker, &is_repaired);
        let letter = wait_for_letter(&letters, 0).await;
        broker.until_empty().await;
        // The broker redelivers the message, as after a lost acknowledgement.
        broker.send([handled]);
        broker.until_empty().await;

        // The operator retries the failed message after all marks have expired. A running consumer would
        // regard them as lost.
        billing.stop().await;
        let expire = (0..40).map(|table| format!("delete from unanimo_inbox_{table:02}"));
        world.run(&expire.collect::<Vec<_>>().join("; ")).await;
        let billing = Billing::start(&world, &broker, &is_repaired);
        is_repaired.store(true, Ordering::Relaxed);
        letters.retry(letter.number).await.unwrap();
        world
            .wait_for(0, "select count(*) from unanimo_blocked_keys")
            .await;
        assert_eq!(world.integers("select handled from effects").await, [2]);
        billing.stop().await;
    }
}

/// The redelivery must change a row, because on MariaDB a commit waits for earlier commits to become durable
/// only if it has a change.
#[tokio::test(flavor = "multi_thread")]
async fn redelivery_of_a_waiting_message_changes_a_row() {
    for world in World::both("waits_again").await {
        world.expect_keys(0..1).await;
        let (broker, is_repaired) = (Broker::default(), Arc::new(AtomicBool::new(false)));
        let letters = DeadLetters::new(world.database.clone());
        let waiting = message(2, 0);
        broker.send([message(1, 0), waiting.clone()]);
        let billing = Billing::start(&world, &broker, &is_repaired);
        let before = wait_for_letter(&letters, 1).await;
        broker.until_empty().await;
        broker.send([waiting]);
        broker.until_empty().await;
        let after = wait_for_letter(&letters, 1).await;
        assert!(after.since > before.since, "{:?}", world.dialect);
        billing.stop().await;
    }
}

/// The error and the kind of each message exceed 64 KiB, the limit of MariaDB's type `text`.
#[tokio::test(flavor = "multi_thread")]
async fn messages_that_fail_at_the_same_time_are_set_aside_without_further_attempts() {
    const KEYS: u32 = 16;
    const CALLS: u32 = 3 * KEYS;
    for world in World::both("downstream").await {
        let broker = Broker::default();
        let long = |number: u32| Message {
            kind: "x".repeat(70_000),
            ..message(number.into(), number.into())
        };
        broker.send((0..KEYS).map(long));
        let (calls, together) = (Arc::new(AtomicU32::new(0)), Arc::new(Barrier::new(16)));
        let counted = Arc::clone(&calls);
        let handler = async move |_: Message| -> Result<(), BoxError> {
            if counted.fetch_add(1, Ordering::Relaxed) < CALLS {
                together.wait().await;
            }
            Err("ä".repeat(70_000).into())
        };
        let options = ConsumerOptions {
            attempts: 3,
            ..quick()
        };
        let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone());
        let running = tokio::spawn(consumer.options(options).run(handler, pending()));
        broker.until_empty().await;
        assert_eq!(calls.load(Ordering::Relaxed), CALLS, "{:?}", world.dialect);
        let letters = DeadLetters::new(world.database.clone())
            .list(0, 100)
            .await
            .unwrap();
        assert_eq!(letters.len(), 16);
        for letter in letters {
            assert_eq!((letter.attempts, letter.error), (3, "ä".repeat(2000)));
            assert_eq!(letter.message.unwrap().kind.len(), 70_000);
        }
        running.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_is_retried_if_parallel_is_zero() {
    let world = World::new(Dialect::Postgres, "parallel_zero").await;
    let (broker, calls) = (Broker::default(), Arc::new(AtomicU32::new(0)));
    broker.send([message(1, 0)]);
    let counted = Arc::clone(&calls);
    let handler = async move |_: Message| -> Result<(), BoxError> {
        counted.fetch_add(1, Ordering::Relaxed);
        Err("there is no customer 0".into())
    };
    let options = ConsumerOptions {
        parallel: 0,
        attempts: 1,
        ..quick()
    };
    let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone());
    let running = tokio::spawn(consumer.options(options).run(handler, pending()));
    let letters = DeadLetters::new(world.database.clone());
    let letter = wait_for_letter(&letters, 0).await;
    let before = calls.load(Ordering::Relaxed);
    letters.retry(letter.number).await.unwrap();
    wait_until("the retry", async || calls.load(Ordering::Relaxed) > before).await;
    running.abort();
}

#[tokio::test]
async fn a_handler_keeps_running_while_the_renewal_of_its_claim_is_blocked() {
    let world = World::new(Dialect::Postgres, "blocked_renewal").await;
    let (broker, is_repaired) = (Broker::default(), Arc::new(AtomicBool::new(false)));
    broker.send([message(1, 0)]);
    // The repaired handler waits at this barrier three times. The first wait shows that it has started. The
    // other two show that it keeps running while the renewal is blocked.
    let barrier = Arc::new(Barrier::new(2));
    let (repaired, steps) = (Arc::clone(&is_repaired), Arc::clone(&barrier));
    let handler = async move |_: Message| -> Result<(), BoxError> {
        if !repaired.load(Ordering::Relaxed) {
            return Err("there is no customer 0".into());
        }
        for _ in 0..3 {
            steps.wait().await;
        }
        Ok(())
    };
    let options = ConsumerOptions {
        // Keeps the consumer from claiming the key again if the lease expires.
        parallel: 1,
        attempts: 1,
        ..quick()
    };
    let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone());
    let running = tokio::spawn(consumer.options(options).run(handler, pending()));
    let letters = DeadLetters::new(world.database.clone());
    let letter = wait_for_letter(&letters, 0).await;
    is_repaired.store(true, Ordering::Relaxed);
    letters.retry(letter.number).await.unwrap();
    timeout(TIMEOUT, barrier.wait()).await.unwrap();

    let mut blocker = world.connect().await;
    let lock = "begin; select 1 from unanimo_blocked_keys for update";
    blocker.run(lock).await.unwrap();
    // A claim is renewed after a third of its lease of ten seconds.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(4)).await;
    tokio::time::resume();
    let renewals = "select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'";
    world.wait_for(1, renewals).await;

    tokio::time::pause();
    for _ in 0..2 {
        let step = timeout(Duration::from_secs(1), barrier.wait()).await;
        step.expect("a blocked renewal must not stall the handler");
    }
    tokio::time::resume();
    blocker.run("rollback").await.unwrap();
    world
        .wait_for(0, "select count(*) from unanimo_dead_letters")
        .await;
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_queued_during_a_removal_keeps_its_key_blocked_at_repeatable_read() {
    const QUEUE: &str = "insert into unanimo_dead_letters (consumer, lane, mark, id, source, topic, message_key, kind, made_at, payload) \
                         values ('billing', '0', 'ID', 'ID', 'shop', 'orders', '0', 'OrderPlaced', 0, '')";
    let world = World::new(Dialect::Postgres, "queued_late").await;
    world
        .run("alter database queued_late set default_transaction_isolation = 'repeatable read'")
        .await;
    world
        .run("insert into unanimo_blocked_keys values ('billing', '0', 1, '', 0, 0)")
        .await;
    world.run(&QUEUE.replace("ID", "1")).await;
    let letters = DeadLetters::new(world.database.clone());
    let first = letters.list(0, 10).await.unwrap()[0].number;
    // A consumer queues a message in the same way.
    let mut consumer = world.connect().await;
    consumer.begin().await.unwrap();
    consumer
        .run("select from unanimo_blocked_keys for update")
        .await
        .unwrap();
    consumer.run(&QUEUE.replace("ID", "2")).await.unwrap();
    let commit = async {
        let waiting = "select count(*) from pg_stat_activity where wait_event_type = 'Lock' and datname = 'queued_late'";
        world.wait_for(1, waiting).await;
        consumer.commit().await
    };
    let (discarded, committed) = tokio::join!(letters.discard(first), commit);
    discarded.unwrap();
    committed.unwrap();
    let left = letters.list(0, 10).await.unwrap().into_iter();
    let ids: Vec<String> = left.map(|letter| letter.message.unwrap().id).collect();
    assert_eq!(ids, ["2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_is_committed_synchronously() {
    const RECORD_SETTING: &str = "alter database flushed_letters set synchronous_commit = off;
        create table commits (setting text);
        create function record_setting() returns trigger language plpgsql as
            $$ begin insert into commits values (current_setting('synchronous_commit')); return null; end $$;
        create constraint trigger record_setting after insert on unanimo_dead_letters deferrable initially deferred
            for each row execute function record_setting()";
    let world = World::new(Dialect::Postgres, "flushed_letters").await;
    world.run(RECORD_SETTING).await;
    let broker = Broker::default();
    // The second message waits behind the first.
    broker.send([message(1, 0), message(2, 0)]);
    let billing = Billing::start(&world, &broker, &Arc::new(AtomicBool::new(false)));
    broker.until_empty().await;
    billing.stop().await;
    let synchronous = "select count(*) from commits where setting = 'on'";
    assert_eq!(world.integers(synchronous).await, [2]);
}

/// Blocks keys with `count` messages that are due. `key` is the PostgreSQL expression for the key of the
/// message `n`.
async fn insert_letters(world: &World, count: u32, key: &str) {
    let insert = format!(
        "insert into unanimo_dead_letters (consumer, lane, mark, id, source, topic, message_key, kind, made_at, payload) \
         select 'billing', {key}, n, n, 'shop', 'orders', {key}, 'OrderPlaced', 0, '' from generate_series(1, {count}) n; \
         insert into unanimo_blocked_keys select distinct 'billing', ({key})::text, 1, '', 0, 0 from generate_series(1, {count}) n; \
         analyze unanimo_dead_letters, unanimo_blocked_keys"
    );
    world.run(&insert).await;
}

/// If the consumer handled only one key per poll, the test would time out.
#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_of_blocked_keys_drains_between_polls() {
    let world = World::new(Dialect::Postgres, "key_backlog").await;
    insert_letters(&world, 70, "n").await;
    let broker = Broker::default();
    let handler = async move |_: Message| -> Result<(), BoxError> { Ok(()) };
    let options = ConsumerOptions {
        parallel: 1,
        ..quick()
    };
    let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone());
    let running = tokio::spawn(consumer.options(options).run(handler, pending()));
    world
        .wait_for(0, "select count(*) from unanimo_blocked_keys")
        .await;
    running.abort();
}

/// A PostgreSQL session reports these statistics at the latest when it ends.
const LETTERS_READ: &str =
    "select seq_tup_read + idx_tup_fetch from pg_stat_user_tables where relname = 'unanimo_dead_letters'";

#[tokio::test]
async fn a_removal_does_not_read_the_older_letters_of_other_keys() {
    let world = World::new(Dialect::Postgres, "long_keys").await;
    insert_letters(&world, 4000, "n / 2001").await;
    let letters = DeadLetters::new(world.database.clone());
    letters.discard(2001).await.unwrap();
    drop(letters);
    let deleted = "select n_tup_del from pg_stat_user_tables where relname = 'unanimo_dead_letters'";
    world.wait_for(1, deleted).await;
    let read = world.integers(LETTERS_READ).await[0];
    assert!(read < 100, "{read} rows");
}

#[tokio::test]
async fn a_page_of_dead_letters_does_not_read_all_keys() {
    let world = World::new(Dialect::Postgres, "many_keys").await;
    insert_letters(&world, 4000, "n").await;
    let letters = DeadLetters::new(world.database.clone());
    assert_eq!(letters.list(0, 20).await.unwrap().len(), 20);
    drop(letters);
    let read = async || world.integers(LETTERS_READ).await[0];
    wait_until("the statistics", async || read().await >= 20).await;
    let read = read().await;
    assert!(read < 1000, "{read} rows");
}

#[tokio::test]
async fn a_page_of_dead_letters_continues_after_a_long_key() {
    let world = World::new(Dialect::Postgres, "sparse_letters").await;
    insert_letters(&world, 200, "n / 101").await;
    let letters = DeadLetters::new(world.database.clone());
    let page = letters.list(0, 2).await.unwrap();
    let found: Vec<_> = page.iter().map(|one| (one.number, one.waiting)).collect();
    assert_eq!(found, [(1, 99), (101, 99)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_takes_effect_after_a_failed_discard() {
    for world in World::both("failed_discard").await {
        world.expect_keys(0..1).await;
        let (broker, is_repaired) = (Broker::default(), Arc::new(AtomicBool::new(false)));
        let letters = DeadLetters::new(world.database.clone());
        broker.send([message(1, 0)]);
        let billing = Billing::start(&world, &broker, &is_repaired);
        let number = wait_for_letter(&letters, 0).await.number;
        let keep = format!(
            "create table kept (number bigint, foreign key (number) references unanimo_dead_letters (number)); \
             insert into kept values ({number})"
        );
        world.run(&keep).await;
        letters.discard(number).await.unwrap_err();
        world.run("drop table kept").await;
        is_repaired.store(true, Ordering::Relaxed);
        letters.retry(number).await.unwrap();
        world
            .wait_for(0, "select count(*) from unanimo_dead_letters")
            .await;
        assert_eq!(world.integers("select handled from effects").await, [1]);
        billing.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_keeps_another_dead_letter_that_reuses_its_number_after_a_failover() {
    for world in World::both("reused_number").await {
        world.expect_keys(0..1).await;
        let (broker, is_repaired) = (Broker::default(), Arc::new(AtomicBool::new(false)));
        let letters = DeadLetters::new(world.database.clone());
        broker.send([message(1, 0)]);
        let billing = Billing::start(&world, &broker, &is_repaired);
        let letter = wait_for_letter(&letters, 0).await;

        // The lock stalls the retry's handler, while the row changes as on a promoted standby.
        let mut stalling = world.connect().await;
        stalling.begin().await.unwrap();
        stalling.run("update effects set handled = 0").await.unwrap();
        is_repaired.store(true, Ordering::Relaxed);
        letters.retry(letter.number).await.unwrap();
        let waiting = match world.dialect {
            Dialect::Postgres => {
                "select least(count(*), 1) from pg_stat_activity where datname = current_database() and wait_event = 'transactionid'"
            }
            Dialect::MariaDb => {
                "select count(*) from information_schema.processlist where db = database() and info like 'update effects set disorder%'"
            }
        };
        world.wait_for(1, waiting).await;
        world.run("update unanimo_dead_letters set id = '2'").await;
        stalling.commit().await.unwrap();

        world
            .wait_for(0, "select count(*) from unanimo_dead_letters")
            .await;
        assert_eq!(world.integers("select handled, last from effects").await, [2, 2]);
        billing.stop().await;
    }
}
