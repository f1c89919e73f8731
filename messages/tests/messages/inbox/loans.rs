//! The transactions that a consumer and a saga lend are safe from ordinary mistakes, and both refuse an
//! unsafe server.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::task::block_in_place;
use unanimo_harness::mistakes::{EFFECT, MOVES, SECRET, endings, refused_rows, serve_tenant, set_up};
use unanimo_harness::{Log, MariaDbServer, PostgresServer, wait_until};
use unanimo_messages::saga::{Progress, Saga, Status, Step};
use unanimo_messages::{
    BoxError, Connection as _, Consumer, ConsumerOptions, Database, DeadLetters, Dialect, Event, Inbox,
    Message, MessageHandler, Outbox, Sql as _, create_consumer_tables,
};
use unanimo_service_database::servers::folder;
use unanimo_service_database::session::{Service, Session};
use unanimo_service_database::world::{World, message};

use super::broker::Broker;
use super::consumers::{quick, until_empty};
use super::crashing_database::CrashingSession;
use super::sagas::{Order, Shop, wait_for};

/// Two attempts, and one connection for all borrowers.
fn options() -> ConsumerOptions {
    ConsumerOptions {
        attempts: 2,
        parallel: 1,
        ..quick()
    }
}

/// Consumes messages with these ids, each with a key of its own. Returns the errors of their dead letters.
async fn consume<H>(world: &World, ids: &[u64], handler: H) -> Vec<String>
where
    H: for<'a> MessageHandler<'a, Session> + Clone + Sync + 'static,
{
    let broker = Broker::default();
    broker.send(ids.iter().map(|id| message(*id, *id)));
    let consumer = Consumer::new(Inbox::new("loans"), broker.subscribe(), world.database.clone());
    let running = tokio::spawn(consumer.options(options()).run_in_transaction(handler, pending()));
    until_empty(&broker).await;
    running.abort();
    let letters = DeadLetters::new(world.database.clone());
    let mut errors = Vec::new();
    for letter in letters.list(0, 100).await.unwrap() {
        letters.discard(letter.number).await.unwrap();
        errors.push(letter.error);
    }
    errors
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_acknowledges_no_message_whose_handler_has_ended_its_transaction() {
    for world in World::both("consumer_endings").await {
        world.run(&set_up(world.dialect, "consumer_endings")).await;
        let mut expected = 0;
        for (id, ending) in (0..).zip(endings(world.dialect)) {
            let ending = Arc::new(ending);
            let mistake = Arc::clone(&ending);
            let handler = async move |sql: &mut Session, _: Message| -> Result<(), BoxError> {
                mistake.run(sql).await;
                Ok(())
            };
            let errors = consume(&world, &[id], handler).await;
            assert_eq!(errors.len(), 1, "{:?}", ending.statements);
            assert_eq!(
                errors[0].contains("partly committed"),
                ending.commits,
                "{errors:?}"
            );
            expected += i64::from(ending.commits);
            assert_eq!(world.integers(MOVES).await, [expected], "{:?}", ending.statements);
        }
    }
}

/// A database that refuses one login after the flag is set.
#[derive(Clone)]
struct RefusingOnce(Service, Arc<AtomicBool>);

impl Database for RefusingOnce {
    type Connection = Session;

    async fn connect(&self) -> Result<Session, BoxError> {
        match self.1.swap(false, Ordering::Relaxed) {
            true => Err("too many connections".into()),
            false => self.0.connect().await,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stray_commit_is_set_aside_although_the_mark_cannot_be_read() {
    let world = World::new(Dialect::MariaDb, "unread_mark").await;
    let (broker, refuses) = (Broker::default(), Arc::new(AtomicBool::new(false)));
    broker.send([message(1, 1)]);
    let database = RefusingOnce(world.database.clone(), Arc::clone(&refuses));
    let handler = async move |sql: &mut Session, _: Message| -> Result<(), BoxError> {
        sql.run("commit").await?;
        refuses.store(true, Ordering::Relaxed);
        Ok(())
    };
    let consumer = Consumer::new(Inbox::new("loans"), broker.subscribe(), database);
    let running = tokio::spawn(consumer.options(options()).run_in_transaction(handler, pending()));
    until_empty(&broker).await;
    running.abort();
    let letters = DeadLetters::new(world.database.clone())
        .list(0, 100)
        .await
        .unwrap();
    assert!(
        matches!(&letters[..], [letter] if letter.error.contains("partly committed")),
        "{letters:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_handles_each_message_once_in_a_fresh_session() {
    for world in World::both("consumer_tenants").await {
        world.run(&set_up(world.dialect, "consumer_tenants")).await;
        let sessions = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&sessions);
        let handler = async move |sql: &mut Session, _: Message| -> Result<(), BoxError> {
            let session = serve_tenant(sql, "consumer_tenants").await;
            seen.lock().unwrap().push(session);
            Ok(())
        };
        assert_eq!(consume(&world, &[1, 2, 1, 3], handler).await, [""; 0]);
        assert_eq!(world.integers(MOVES).await, [3]);
        let sessions = sessions.lock().unwrap();
        assert_eq!(*sessions, vec![sessions[0].clone(); 3]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_a_refused_row_reaches_neither_the_log_nor_a_dead_letter() {
    Log::of_process();
    for world in World::both("consumer_rows").await {
        world.run(&set_up(world.dialect, "consumer_rows")).await;
        for (id, (statement, name)) in (0..).zip(refused_rows(world.dialect)) {
            let handler = async move |sql: &mut Session, _: Message| -> Result<(), BoxError> {
                sql.run(statement).await
            };
            let errors = consume(&world, &[id], handler).await;
            assert!(
                errors[0].contains(name) && !errors[0].contains(SECRET),
                "{errors:?}"
            );
        }
    }
    assert_eq!(Log::of_process().count(&[SECRET]), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_that_ends_its_transaction_does_not_finish() {
    for shop in Shop::both("step_endings").await {
        shop.world.run(&set_up(shop.world.dialect, "step_endings")).await;
        let mut expected = 0;
        for (number, ending) in endings(shop.world.dialect).into_iter().enumerate() {
            let (name, ending) = (format!("ending_{number}"), Arc::new(ending));
            let mistake = Arc::clone(&ending);
            let step = async move |sql: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
                mistake.run(sql).await;
                Ok(Progress::Done)
            };
            let saga = Arc::new(Saga::new(&name).step(Step::new("pay", step)));
            let process = shop.run(&saga, &name, shop.database(), options());
            assert!(shop.begin(&saga, "42").await);
            wait_for(&shop.sagas(&name), "42", Status::NeedsOperator).await;
            process.abort();
            expected += i64::from(ending.commits);
            assert_eq!(
                shop.world.integers(MOVES).await,
                [expected],
                "{:?}",
                ending.statements
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_step_finds_a_fresh_session() {
    for shop in Shop::both("step_tenants").await {
        shop.world.run(&set_up(shop.world.dialect, "step_tenants")).await;
        let step = async |sql: &mut CrashingSession, order: &mut Order| -> Result<Progress, BoxError> {
            order.log.push(serve_tenant(sql, "step_tenants").await);
            Ok(Progress::Done)
        };
        let saga = Saga::new("tenants").step(Step::new("first", step));
        let saga = Arc::new(saga.step(Step::new("second", step)));
        let process = shop.run(&saga, "tenants", shop.database(), options());
        assert!(shop.begin(&saga, "42").await);
        let sessions = wait_for(&shop.sagas("tenants"), "42", Status::Finished).await;
        assert_eq!(sessions[0], sessions[1]);
        assert_eq!(shop.world.integers(MOVES).await, [2]);
        process.abort();
    }
}

#[tokio::test]
async fn a_transaction_that_sends_a_message_commits_synchronously() {
    let world = World::new(Dialect::Postgres, "asynchronous_sender").await;
    let mut sql = world.connect().await;
    Outbox::create_tables(&mut sql).await.unwrap();
    sql.run("set synchronous_commit = off; begin").await.unwrap();
    let event = Event {
        key: "42",
        kind: "OrderPlaced",
        payload: b"",
    };
    Outbox::new("orders").send(&mut sql, event).await.unwrap();
    let setting = sql.query("show synchronous_commit", &[]).await.unwrap();
    assert_eq!(setting[0].text(0).unwrap(), "on");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_wait_until_the_server_is_safe() {
    Log::of_process();
    let postgres = block_in_place(|| PostgresServer::start(&folder("unsafe-postgres"), &[])).unwrap();
    let mariadb = block_in_place(|| MariaDbServer::start(&folder("unsafe-mariadb"), &[])).unwrap();
    let (postgres, mariadb) = (
        World::at(postgres.url("postgres"), Dialect::Postgres).await,
        World::at(mariadb.url("main"), Dialect::MariaDb).await,
    );
    for world in [&postgres, &mariadb] {
        create_consumer_tables(&mut world.connect().await).await.unwrap();
        world.run(&set_up(world.dialect, "tenant")).await;
    }
    let cases: [(_, _, &[&str], &[&str]); 3] = [
        (
            &postgres,
            "fsync is off",
            &["alter system set fsync = off", "select pg_reload_conf()"],
            &["alter system set fsync = on", "select pg_reload_conf()"],
        ),
        (
            &mariadb,
            "innodb_flush_log_at_trx_commit is 2",
            &["set global innodb_flush_log_at_trx_commit = 2"],
            &["set global innodb_flush_log_at_trx_commit = 1"],
        ),
        (
            &mariadb,
            "MyISAM for the table moves",
            &["alter table moves engine = MyISAM"],
            &["alter table moves engine = InnoDB"],
        ),
    ];
    for (id, (world, refusal, harm, remedy)) in (0..).zip(cases) {
        let before = world.integers(MOVES).await[0];
        for statement in harm {
            world.run(statement).await;
        }
        if world.dialect == Dialect::Postgres {
            world
                .wait_for(
                    1,
                    "select count(*) from pg_settings where name = 'fsync' and setting = 'off'",
                )
                .await;
        }
        let handler = async |sql: &mut Session, _: Message| -> Result<(), BoxError> {
            sql.execute(EFFECT, &[]).await.map(drop)
        };
        let mend = async {
            wait_until(refusal, async || {
                Log::of_process().count(&["messages wait", refusal]) > 0
            })
            .await;
            assert_eq!(world.integers(MOVES).await, [before]);
            for statement in remedy {
                world.run(statement).await;
            }
        };
        let ids = [id];
        let (errors, ()) = tokio::join!(consume(world, &ids, handler), mend);
        assert_eq!((errors.len(), world.integers(MOVES).await[0]), (0, before + 1));
    }
}
