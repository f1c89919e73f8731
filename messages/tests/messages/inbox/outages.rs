//! Outages, which must not count as failures of a message, and persistent errors.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use tokio::sync::Semaphore;
use unanimo_harness::{Log, wait_until};
use unanimo_messages::{
    BoxError, Connection as _, Consumer, ConsumerOptions, Database, Delivery, Dialect, Inbox, Message,
    SubscribeError, Subscriber,
};
use unanimo_service_database::session::{Service, Session};
use unanimo_service_database::world::{World, message, take_effect};

use super::broker::Broker;
use super::consumers::{EmptyDatabase, quick};

/// A database that counts the connections that it refuses.
struct CountingDatabase {
    database: Service,
    refused: Arc<AtomicU32>,
}

impl Database for CountingDatabase {
    type Connection = Session;

    async fn connect(&self) -> Result<Session, BoxError> {
        let connected = self.database.connect().await;
        if connected.is_err() {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
        connected
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_not_retried_while_its_database_is_down() {
    let world = World::new(Dialect::Postgres, "outage").await;
    world.expect_keys(0..1).await;
    let (server, _) = world.url.rsplit_once('/').unwrap();
    let another = Service::new(&format!("{server}/postgres")).await;
    let mut administrator = another.connect().await.unwrap();
    let broker = Broker::default();
    broker.send([message(1, 0)]);

    let (calls, refused) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let (begun, gate) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
    let (counted, begins, opened) = (Arc::clone(&calls), Arc::clone(&begun), Arc::clone(&gate));
    let inbox = Inbox::new("billing");
    let (database, marks) = (world.database.clone(), inbox.clone());
    let handler = async move |message: Message| -> Result<(), BoxError> {
        counted.fetch_add(1, Ordering::Relaxed);
        let mut session = database.connect().await?;
        session.begin().await?;
        begins.add_permits(1);
        opened.acquire().await?.forget();
        if marks.once(&mut session, &message).await? {
            take_effect(&mut session, &message).await?;
        }
        session.commit().await
    };
    let counting = CountingDatabase {
        database: world.database.clone(),
        refused: Arc::clone(&refused),
    };
    let consumer = Consumer::new(inbox, broker.subscribe(), counting).options(quick());
    let running = tokio::spawn(consumer.run(handler, pending()));

    begun.acquire().await.unwrap().forget();
    // Waits until the consumer has opened all of its connections, because the next statements would miss a
    // connection that is being opened.
    world
        .wait_for(1, "select count(*) from unanimo_inbox_windows")
        .await;
    for statement in [
        "alter database outage allow_connections false",
        "select pg_terminate_backend(pid, 60000) from pg_stat_activity where datname = 'outage'",
    ] {
        administrator.run(statement).await.unwrap();
    }
    gate.add_permits(10);
    wait_until("an outage that lasts", async || {
        refused.load(Ordering::Relaxed) >= 5
    })
    .await;
    administrator
        .run("alter database outage allow_connections true")
        .await
        .unwrap();
    broker.until_empty().await;
    assert_eq!(world.integers("select handled from effects").await, [1]);
    assert_eq!(calls.load(Ordering::Relaxed), 2);
    running.abort();
}

/// A database whose sessions from before the switchover stay read-only, like those of a fenced primary.
struct SwitchingDatabase {
    database: Service,
    is_switched: Arc<AtomicBool>,
}

impl Database for SwitchingDatabase {
    type Connection = Session;

    async fn connect(&self) -> Result<Session, BoxError> {
        let mut session = self.database.connect().await?;
        if !self.is_switched.load(Ordering::Relaxed) {
            let fence = match session {
                Session::Postgres(_) => "set default_transaction_read_only = on",
                Session::MariaDb(_) => "set session transaction read only",
            };
            session.run(fence).await?;
        }
        Ok(session)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_does_not_read_blocked_keys_from_a_fenced_primary() {
    Log::of_process();
    for world in World::both("fenced_primary").await {
        let name = format!("fenced-{:?}", world.dialect);
        let (broker, is_switched) = (Broker::default(), Arc::new(AtomicBool::new(false)));
        broker.send([message(1, 0)]);
        let database = SwitchingDatabase {
            database: world.database.clone(),
            is_switched: Arc::clone(&is_switched),
        };
        let handler = async move |_: Message| -> Result<(), BoxError> { Ok(()) };
        let consumer = Consumer::new(Inbox::new(&name), broker.subscribe(), database).options(quick());
        let running = tokio::spawn(consumer.run(handler, pending()));
        wait_until("an outage", async || {
            broker.len() == 0 || Log::of_process().count(&[name.as_str(), "database is unavailable"]) > 0
        })
        .await;
        assert_eq!(broker.len(), 1, "{name}");
        is_switched.store(true, Ordering::Relaxed);
        broker.until_empty().await;
        running.abort();
    }
}

/// The answer to the commit is lost, and then the table of marks is missing until the next attempt.
#[tokio::test(flavor = "multi_thread")]
async fn a_committed_message_is_not_set_aside_while_its_mark_is_unreadable() {
    // With 1 attempt, the last one runs from memory. With 6, it runs after the message has moved to the table
    // of dead letters.
    for (name, attempts) in [("unread_mark", 1), ("unread_mark_later", 6)] {
        let world = World::new(Dialect::Postgres, name).await;
        world.expect_keys(0..1).await;
        let (broker, sent) = (Broker::default(), message(1, 0));
        let day = sent.time.duration_since(UNIX_EPOCH).unwrap().as_secs() / (24 * 60 * 60);
        let table = format!("unanimo_inbox_{:02}", day % 40);
        broker.send([sent]);
        let (inbox, calls) = (Inbox::new("billing"), Arc::new(AtomicU32::new(0)));
        let (database, marks) = (world.database.clone(), inbox.clone());
        let handler = async move |message: Message| -> Result<(), BoxError> {
            let number = calls.fetch_add(1, Ordering::Relaxed) + 1;
            if number < attempts {
                return Err("there is no customer 0".into());
            }
            let mut session = database.connect().await?;
            if number > attempts {
                session
                    .run(&format!("alter table hidden rename to {table}"))
                    .await?;
            }
            session.begin().await?;
            if marks.once(&mut session, &message).await? {
                take_effect(&mut session, &message).await?;
            }
            session.commit().await?;
            if number > attempts {
                return Ok(());
            }
            session
                .run(&format!("alter table {table} rename to hidden"))
                .await?;
            Err("the answer to the commit is lost".into())
        };
        let options = ConsumerOptions { attempts, ..quick() };
        let consumer = Consumer::new(inbox, broker.subscribe(), world.database.clone()).options(options);
        let running = tokio::spawn(consumer.run(handler, pending()));
        broker.until_empty().await;
        world
            .wait_for(0, "select count(*) from unanimo_blocked_keys")
            .await;
        assert_eq!(world.integers("select handled from effects").await, [1]);
        running.abort();
    }
}

// With a paused clock no time passes while other messages are handled. Otherwise the backoff after the third
// attempt could end first.
#[tokio::test(start_paused = true)]
async fn a_failing_message_becomes_a_dead_letter_at_the_in_flight_limit() {
    let broker = Broker::default();
    broker.send([message(1, 0)]);
    let calls = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&calls);
    let handler = async move |message: Message| -> Result<(), BoxError> {
        if message.id != "1" {
            return Ok(());
        }
        counted.fetch_add(1, Ordering::Relaxed);
        Err("there is no customer 0".into())
    };
    let options = ConsumerOptions {
        in_flight: 2,
        pause: Duration::from_millis(200),
        ..quick()
    };
    let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), EmptyDatabase);
    let running = tokio::spawn(consumer.options(options).run(handler, pending()));
    let next = AtomicU64::new(2);
    wait_until("a dead letter", async || {
        let is_set_aside = broker.len() == 0;
        broker.send([message(next.fetch_add(1, Ordering::Relaxed), 1)]);
        is_set_aside
    })
    .await;
    assert_eq!(calls.load(Ordering::Relaxed), 4);
    running.abort();
}

/// A broker that starts without its queue. It counts the attempts to subscribe.
struct BrokerWithoutQueue(Arc<AtomicU32>);

impl Subscriber for BrokerWithoutQueue {
    type Receipt = ();

    async fn receive(&mut self) -> Result<Delivery<()>, SubscribeError> {
        let reason = match self.0.fetch_add(1, Ordering::Relaxed) {
            0..3 => "cannot connect to the incomplete broker",
            _ => "the incomplete broker has no such queue",
        };
        let reason = reason.to_owned();
        Err(SubscribeError::Unavailable { reason })
    }

    async fn acknowledge(&mut self, _: Vec<()>) -> Result<(), SubscribeError> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_cause_of_an_outage_is_logged_once() {
    Log::of_process();
    let world = World::new(Dialect::Postgres, "causes").await;
    let attempts = Arc::new(AtomicU32::new(0));
    let subscriber = BrokerWithoutQueue(Arc::clone(&attempts));
    let handler = async move |_: Message| -> Result<(), BoxError> { Ok(()) };
    let consumer = Consumer::new(Inbox::new("billing"), subscriber, world.database.clone());
    let running = tokio::spawn(consumer.run(handler, pending()));
    wait_until("several attempts", async || attempts.load(Ordering::Relaxed) > 6).await;
    for cause in [
        "cannot connect to the incomplete broker",
        "the incomplete broker has no such queue",
    ] {
        assert_eq!(
            Log::of_process().count(&["cannot receive from the broker", cause]),
            1,
            "{cause}"
        );
    }
    running.abort();
}

/// The table can be missing after an upgrade, if an administrator manages the tables and has not added this
/// one yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_windows_table_is_not_reported_as_an_outage() {
    Log::of_process();
    let world = World::new(Dialect::Postgres, "windowless").await;
    world
        .run("alter table unanimo_inbox_windows rename to windows")
        .await;
    let handler = async move |_: Message| -> Result<(), BoxError> { Ok(()) };
    let broker = Broker::default();
    let consumer = Consumer::new(
        Inbox::new("windowless"),
        broker.subscribe(),
        world.database.clone(),
    );
    let running = tokio::spawn(consumer.run(handler, pending()));
    let logged = |event| Log::of_process().count(&["consumer=windowless", event]);
    wait_until("a warning", async || logged("may be deleted early") > 0).await;
    world
        .run("alter table windows rename to unanimo_inbox_windows")
        .await;
    world
        .wait_for(1, "select count(*) from unanimo_inbox_windows")
        .await;
    assert_eq!(logged("database is unavailable"), 0);
    running.abort();
}

/// Renaming the table simulates a consumer whose role lacks the privilege to insert dead letters.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_cannot_be_set_aside_is_logged_once() {
    Log::of_process();
    let world = World::new(Dialect::Postgres, "unstored").await;
    world
        .run("alter table unanimo_dead_letters rename to hidden")
        .await;
    let calls = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&calls);
    let handler = async move |_: Message| -> Result<(), BoxError> {
        counted.fetch_add(1, Ordering::Relaxed);
        Err("there is no customer 0".into())
    };
    let broker = Broker::default();
    broker.send([message(1, 0)]);
    let consumer = Consumer::new(Inbox::new("unstored"), broker.subscribe(), world.database.clone());
    let running = tokio::spawn(consumer.options(quick()).run(handler, pending()));
    // The consumer moves a message to the dead letters after five attempts.
    wait_until("further attempts", async || calls.load(Ordering::Relaxed) > 15).await;
    let logged = |event| Log::of_process().count(&["consumer=unstored", event]);
    assert_eq!(logged("cannot store a message"), 1);
    assert_eq!(logged("message failed"), 1);
    assert_eq!(logged("database is unavailable"), 0);
    world
        .run("alter table hidden rename to unanimo_dead_letters")
        .await;
    broker.until_empty().await;
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_of_dead_letters_is_rate_limited() {
    Log::of_process();
    let world = World::new(Dialect::Postgres, "flooding").await;
    let (broker, begun) = (Broker::default(), Instant::now());
    broker.send((1..=100).map(|key| message(key, key)));
    let options = ConsumerOptions {
        attempts: 1,
        ..quick()
    };
    let consumer =
        Consumer::new(Inbox::new("flooding"), broker.subscribe(), world.database.clone()).options(options);
    let handler = async |_: Message| -> Result<(), BoxError> { Err("a bug".into()) };
    let running = tokio::spawn(consumer.run(handler, pending()));
    world
        .wait_for(100, "select count(*) from unanimo_blocked_keys")
        .await;
    Log::of_process().assert_rate_limited(&["consumer=flooding", "a bug"], begun);
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_claim_is_logged_once_and_not_as_resolved() {
    Log::of_process();
    let world = World::new(Dialect::Postgres, "unclaimed").await;
    let broker = Broker::default();
    broker.send([message(1, 0)]);
    let options = ConsumerOptions {
        attempts: 1,
        ..quick()
    };
    let consumer = Consumer::new(
        Inbox::new("unclaimed"),
        broker.subscribe(),
        world.database.clone(),
    )
    .options(options);
    let handler = async |_: Message| -> Result<(), BoxError> { Err("a bug".into()) };
    let running = tokio::spawn(consumer.run(handler, pending()));
    broker.until_empty().await;
    // The sequence counts the claims, because it survives their rollback.
    let refuse = "update unanimo_blocked_keys set due = 0; create sequence claims; \
         create function refuse() returns trigger language plpgsql as 'begin perform nextval(''claims''); raise ''no claims''; end'; \
         create trigger refuse before update on unanimo_blocked_keys for each row execute function refuse()";
    world.run(refuse).await;
    world.wait_for(3, "select least(last_value, 3) from claims").await;
    let logged = ["no claims", "resolved"].map(|text| Log::of_process().count(&["consumer=unclaimed", text]));
    assert_eq!(logged, [1, 0]);
    running.abort();
}
