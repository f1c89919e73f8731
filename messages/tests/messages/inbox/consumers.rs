//! Consumers under faults of the broker, the database and their handlers.

use std::collections::HashSet;
use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use unanimo_harness::wait_until;
use unanimo_messages::{
    BoxError, Connection, Consumer, ConsumerOptions, Database, Delivery, Dialect, Inbox, Message, Row, Sql,
    SubscribeError, Subscriber, Value,
};
use unanimo_service_database::servers::TIMEOUT;
use unanimo_service_database::session::{Service, Session};
use unanimo_service_database::world::{World, message, take_effect};
use unanimo_sql::DatabasePool;

use super::broker::{Broker, Subscription};

/// A database that often refuses connections.
#[derive(Clone)]
struct FlakyDatabase(Service);

impl Database for FlakyDatabase {
    type Connection = Session;

    async fn connect(&self) -> Result<Session, BoxError> {
        match rand::random_ratio(1, 20) {
            true => Err("too many connections".into()),
            false => self.0.connect().await,
        }
    }
}

pub(crate) fn quick() -> ConsumerOptions {
    ConsumerOptions {
        pause: Duration::from_millis(2),
        handler_timeout: TIMEOUT,
        stop_timeout: TIMEOUT,
        ..ConsumerOptions::default()
    }
}

/// Waits until all messages are acknowledged. The timeout restarts whenever the number of unacknowledged
/// messages decreases.
pub(crate) async fn until_empty(broker: &Broker) {
    while broker.len() > 0 {
        let left = broker.len();
        wait_until("an acknowledgement", async || broker.len() < left).await;
    }
}

/// The connections of a process's handlers.
fn pool<D: Database>(database: D) -> Arc<DatabasePool<D>> {
    Arc::new(DatabasePool::new(database, quick().parallel, "do 0"))
}

/// A process of a consumer whose handlers fail before and after their commit.
fn start(world: &World, broker: &Broker) -> JoinHandle<()> {
    let database = FlakyDatabase(world.database.clone());
    let inbox = Inbox::new("billing");
    let (sessions, marks) = (pool(database.clone()), inbox.clone());
    let handler = async move |message: Message| -> Result<(), BoxError> {
        if rand::random_ratio(1, 20) {
            return Err("too many connections".into());
        }
        let mut lease = sessions.take().await?;
        let session = &mut lease.connection;
        session.begin().await?;
        if marks.once(session, &message).await? {
            take_effect(session, &message).await?;
        }
        if rand::random_ratio(1, 20) {
            panic!("injected panic");
        }
        session.commit().await?;
        lease.release();
        match rand::random_ratio(1, 20) {
            true => Err("the answer to the commit is lost".into()),
            false => Ok(()),
        }
    };
    let consumer = Consumer::new(inbox, broker.subscribe(), database).options(quick());
    tokio::spawn(consumer.run(handler, pending()))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_effect_happens_once_and_in_order() {
    let [postgres, mariadb] = World::both("storm").await;
    tokio::join!(
        check_effects_under_faults(postgres),
        check_effects_under_faults(mariadb)
    );
}

async fn check_effects_under_faults(world: World) {
    const KEYS: u64 = 20;
    const MESSAGES_PER_KEY: u64 = 15;
    world.expect_keys(0..KEYS).await;
    let broker = Broker::with_faults(20);
    broker.send((1..=KEYS * MESSAGES_PER_KEY).map(|number| message(number, number % KEYS)));
    let mut processes = vec![start(&world, &broker), start(&world, &broker)];
    // Each of the two processes is killed once, at any point of its work.
    for index in [0, 1] {
        let left = broker.len();
        wait_until("progress", async || broker.len() < left || left == 0).await;
        processes[index].abort();
        processes[index] = start(&world, &broker);
    }
    until_empty(&broker).await;
    world
        .wait_for(0, "select count(*) from unanimo_blocked_keys")
        .await;
    let effects = match world.dialect {
        Dialect::Postgres => "select sum(handled)::bigint, sum(disorder)::bigint, min(handled) from effects",
        Dialect::MariaDb => {
            "select cast(sum(handled) as signed), cast(sum(disorder) as signed), min(handled) from effects"
        }
    };
    let expected =
        [KEYS * MESSAGES_PER_KEY, 0, MESSAGES_PER_KEY].map(|number| i64::try_from(number).unwrap());
    assert_eq!(world.integers(effects).await, expected);
    assert!(
        broker.deliveries() > KEYS * MESSAGES_PER_KEY,
        "no message was redelivered"
    );
    for process in processes {
        assert!(!process.is_finished());
        process.abort();
    }
}

/// Checks the test itself: the broker redelivers messages, and without an inbox their effects are duplicated.
#[tokio::test(flavor = "multi_thread")]
async fn without_an_inbox_effects_are_duplicated() {
    const MESSAGES: u64 = 100;
    let world = World::new(Dialect::Postgres, "repeats").await;
    world.expect_keys(0..MESSAGES).await;
    let broker = Broker::with_faults(30);
    broker.send((0..MESSAGES).map(|number| message(number + 1, number)));
    let sessions = pool(world.database.clone());
    let handler = async move |message: Message| -> Result<(), BoxError> {
        let mut lease = sessions.take().await?;
        take_effect(&mut lease.connection, &message).await?;
        lease.release();
        Ok(())
    };
    let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone());
    let running = tokio::spawn(consumer.options(quick()).run(handler, pending()));
    until_empty(&broker).await;
    let effects = world.integers("select sum(handled)::bigint from effects").await;
    assert_eq!(effects, [i64::try_from(broker.deliveries()).unwrap()]);
    assert!(broker.deliveries() > MESSAGES, "no message was redelivered");
    running.abort();
}

// Runs on one thread, so that the consumer receives the request to stop before its handlers continue.
#[tokio::test]
async fn a_consumer_that_stops_waits_for_its_handlers_and_starts_no_others() {
    let world = World::new(Dialect::Postgres, "stops").await;
    let broker = Broker::default();
    broker.send((1..=10).map(|number| message(number, number)));
    let (begun, gate) = (Arc::new(AtomicU32::new(0)), Arc::new(Semaphore::new(0)));
    let (counted, opened) = (Arc::clone(&begun), Arc::clone(&gate));
    let handler = async move |_: Message| -> Result<(), BoxError> {
        counted.fetch_add(1, Ordering::Relaxed);
        opened.acquire().await?.forget();
        Ok(())
    };
    let options = ConsumerOptions {
        parallel: 3,
        ..quick()
    };
    let (stop, asked) = oneshot::channel();
    let (answer, stopping) = oneshot::channel();
    let stop_asked = async move {
        asked.await.unwrap();
        answer.send(()).unwrap();
    };
    let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone());
    let running = tokio::spawn(consumer.options(options).run(handler, stop_asked));
    wait_until("three handlers", async || begun.load(Ordering::Relaxed) == 3).await;
    stop.send(()).unwrap();
    stopping.await.unwrap();
    gate.add_permits(10);
    running.await.unwrap();
    assert_eq!((begun.load(Ordering::Relaxed), broker.len()), (3, 7));
}

/// A database without dead letters, which answers immediately.
pub(crate) struct EmptyDatabase;

impl Database for EmptyDatabase {
    type Connection = Self;

    async fn connect(&self) -> Result<Self, BoxError> {
        Ok(Self)
    }
}

impl Sql for EmptyDatabase {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn execute(&mut self, _: &'static str, _: &[Value<'_>]) -> Result<u64, BoxError> {
        Ok(0)
    }
}

impl Connection for EmptyDatabase {
    async fn query(&mut self, _: &'static str, _: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        Ok(Vec::new())
    }

    async fn begin(&mut self) -> Result<(), BoxError> {
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        Ok(())
    }
}

/// A subscription whose broker never answers an acknowledgement.
struct SilentSubscription {
    subscription: Subscription,
    asked: Arc<Notify>,
}

impl Subscriber for SilentSubscription {
    type Receipt = u64;

    async fn receive(&mut self) -> Result<Delivery<u64>, SubscribeError> {
        self.subscription.receive().await
    }

    async fn acknowledge(&mut self, _: Vec<u64>) -> Result<(), SubscribeError> {
        self.asked.notify_one();
        pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_stops_within_its_stop_timeout_if_the_broker_hangs() {
    let (broker, asked) = (Broker::default(), Arc::new(Notify::new()));
    broker.send([message(1, 1)]);
    let silent = SilentSubscription {
        subscription: broker.subscribe(),
        asked: Arc::clone(&asked),
    };
    let options = ConsumerOptions {
        stop_timeout: Duration::from_secs(1),
        ..quick()
    };
    let consumer = Consumer::new(Inbox::new("billing"), silent, EmptyDatabase).options(options);
    let handler = async move |_: Message| -> Result<(), BoxError> { Ok(()) };
    let begun = Instant::now();
    consumer.run(handler, asked.notified()).await;
    let taken = begun.elapsed();
    assert!(taken < Duration::from_secs(2), "{taken:?}");
}

/// A subscription whose broker answers the first acknowledgement only after all messages have been handled.
struct SlowSubscription {
    subscription: Subscription,
    handled: watch::Receiver<u64>,
    calls: Arc<AtomicU32>,
}

impl SlowSubscription {
    /// A number of messages that can all arrive before the first acknowledgement.
    const MESSAGES: u64 = 20;
}

impl Subscriber for SlowSubscription {
    type Receipt = u64;

    async fn receive(&mut self) -> Result<Delivery<u64>, SubscribeError> {
        self.subscription.receive().await
    }

    async fn acknowledge(&mut self, receipts: Vec<u64>) -> Result<(), SubscribeError> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        // An error means that the consumer has ended.
        let _ = self.handled.wait_for(|count| *count == Self::MESSAGES).await;
        self.subscription.acknowledge(receipts).await
    }
}

// With a paused clock no time passes while the messages are handled. Otherwise the acknowledgement could time
// out.
#[tokio::test(start_paused = true)]
async fn the_messages_of_a_key_do_not_wait_for_acknowledgements() {
    let broker = Broker::default();
    broker.send((1..=SlowSubscription::MESSAGES).map(|number| message(number, 0)));
    let (count, handled) = watch::channel(0);
    let handler = async move |_: Message| -> Result<(), BoxError> {
        count.send_modify(|count| *count += 1);
        Ok(())
    };
    let calls = Arc::new(AtomicU32::new(0));
    let slow = SlowSubscription {
        subscription: broker.subscribe(),
        handled,
        calls: Arc::clone(&calls),
    };
    let consumer = Consumer::new(Inbox::new("billing"), slow, EmptyDatabase);
    let running = tokio::spawn(consumer.options(quick()).run(handler, pending()));
    until_empty(&broker).await;
    let calls = calls.load(Ordering::Relaxed);
    assert!(calls < 10, "{calls} calls");
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_hangs_stops_other_keys_for_one_timeout_only() {
    let world = World::new(Dialect::Postgres, "hangs").await;
    let broker = Broker::default();
    broker.send([message(1, 0)]);
    let handled = Arc::new(Mutex::new(HashSet::new()));
    let seen = Arc::clone(&handled);
    let handler = async move |message: Message| -> Result<(), BoxError> {
        if message.id == "1" {
            return pending().await;
        }
        seen.lock().unwrap().insert(message.id);
        Ok(())
    };
    let options = ConsumerOptions {
        in_flight: 1,
        handler_timeout: Duration::from_secs(1),
        // Longer than the test, so that there is no second attempt in memory.
        pause: 10 * TIMEOUT,
        ..quick()
    };
    let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone());
    let running = tokio::spawn(consumer.options(options).run(handler, pending()));
    world
        .wait_for(1, "select attempts from unanimo_blocked_keys")
        .await;
    broker.send([message(2, 1)]);
    wait_until("the other key", async || handled.lock().unwrap().contains("2")).await;
    running.abort();
}

/// A subscription without messages that reports its `close`.
struct ClosingSubscription(Arc<Notify>);

impl Subscriber for ClosingSubscription {
    type Receipt = u64;

    async fn receive(&mut self) -> Result<Delivery<u64>, SubscribeError> {
        pending().await
    }

    async fn acknowledge(&mut self, _: Vec<u64>) -> Result<(), SubscribeError> {
        Ok(())
    }

    async fn close(self) {
        tokio::task::yield_now().await;
        self.0.notify_one();
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_stops_waits_until_its_subscriber_is_closed() {
    let closed = Arc::new(Notify::new());
    let subscription = ClosingSubscription(Arc::clone(&closed));
    let consumer = Consumer::new(Inbox::new("billing"), subscription, EmptyDatabase);
    let handler = async move |_: Message| -> Result<(), BoxError> { Ok(()) };
    consumer.run(handler, async {}).await;
    assert!(futures::FutureExt::now_or_never(closed.notified()).is_some());
}

/// The task of each message in flight contains these futures, and an unoptimised build copies them to the
/// stack at each level of calls.
#[tokio::test(flavor = "multi_thread")]
async fn the_futures_that_open_a_connection_are_small() {
    let database = World::new(Dialect::Postgres, "future_sizes").await.database;
    let bytes = [
        size_of_val(&database.connect()),
        size_of_val(&pool(database.clone()).take()),
    ];
    assert!(bytes.iter().all(|&bytes| bytes < 1024), "{bytes:?}");
}
