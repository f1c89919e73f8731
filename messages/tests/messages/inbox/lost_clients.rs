//! Consumers that crash or pause within a transaction. Their marks must not stay locked, because the broker
//! delivers the messages to other processes.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::time::timeout;
use unanimo_messages::saga::{Progress, Saga, Status, Step};
use unanimo_messages::{BoxError, Connection as _, ConsumerOptions, Database as _, Dialect, Inbox};
use unanimo_service_database::servers::TIMEOUT;
use unanimo_service_database::session::Service;
use unanimo_service_database::world::{World, message};

use super::consumers::quick;
use super::crashing_database::CrashingSession;
use super::sagas::{Order, Shop, wait_for};

const IDLE_SECONDS: &str =
    "select setting::bigint / 1000 from pg_settings where name = 'idle_in_transaction_session_timeout'";

#[tokio::test]
async fn a_handler_on_postgresql_gets_a_default_idle_timeout() {
    let world = World::new(Dialect::Postgres, "idle_handler").await;
    assert_eq!(world.integers(IDLE_SECONDS).await, [300]);
    world
        .run("alter database idle_handler set idle_in_transaction_session_timeout = '1h'")
        .await;
    assert_eq!(world.integers(IDLE_SECONDS).await, [3600]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_transactions_of_a_saga_idle_no_longer_than_their_callers_wait() {
    let world = World::new(Dialect::Postgres, "idle_saga").await;
    assert_eq!(read_saga_timeouts(world, IDLE_SECONDS).await, [30, 1030]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_transactions_of_a_saga_get_a_default_lock_timeout() {
    let query = "select setting::bigint / 1000 from pg_settings where name = 'lock_timeout'";
    for (name, own, expected) in [
        ("default_lock_timeout", "0", [30, 1030]),
        ("own_lock_timeout", "40s", [40, 40]),
    ] {
        let world = World::new(Dialect::Postgres, name).await;
        world
            .run(&format!("alter database {name} set lock_timeout = '{own}'"))
            .await;
        assert_eq!(read_saga_timeouts(world, query).await, expected);
    }
}

/// The lowest and the highest result of the query in an operator's command and in the steps of a saga.
async fn read_saga_timeouts(world: World, query: &str) -> Vec<i64> {
    let shop = Shop::start(world).await;
    let wait = async |_: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
        Ok(Progress::Waiting)
    };
    let (saga, sagas) = (
        Arc::new(Saga::new("orders").step(Step::new("wait", wait))),
        shop.sagas("orders"),
    );
    assert!(shop.begin(&saga, "1").await);
    let record = format!(
        "create table timeouts (seconds bigint); \
         create function note() returns trigger language plpgsql as $$ begin insert into timeouts {query}; return null; end $$; \
         create trigger note after insert on unanimo_outbox for each row execute function note(); \
         create trigger note after update on unanimo_sagas for each row execute function note()"
    );
    shop.world.run(&record).await;
    sagas.compensate("1").await.unwrap();
    let options = ConsumerOptions {
        handler_timeout: Duration::from_secs(1000),
        ..quick()
    };
    let process = shop.run(&saga, "orders", shop.database(), options);
    wait_for(&sagas, "1", Status::Compensated).await;
    process.abort();
    shop.world
        .integers("select min(seconds), max(seconds) from timeouts")
        .await
}

#[tokio::test]
async fn servers_end_the_transaction_of_a_lost_machine() {
    for world in World::both("lost_machine").await {
        let limit = match world.dialect {
            Dialect::Postgres => "select current_setting('tcp_keepalives_idle')::bigint",
            Dialect::MariaDb => "select /*M! @@idle_transaction_timeout */ /*!80000 @@wait_timeout */",
        };
        let seconds = world.integers(limit).await[0];
        assert!((1..=300).contains(&seconds), "{limit}: {seconds}");
    }
}

#[tokio::test]
async fn a_process_that_dies_while_its_statement_waits_frees_its_mark() {
    let world = World::new(Dialect::Postgres, "lost_process").await;
    world.expect_keys(0..1).await;
    let mut holder = world.connect().await;
    holder.begin().await.unwrap();
    holder.run("update effects set handled = 1").await.unwrap();

    // A separate runtime simulates the process: shutting it down closes its connections immediately.
    let process = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let url = world.url.clone();
    process.spawn(async move {
        let mut session = Service::new(&url).await.connect().await.unwrap();
        session.begin().await.unwrap();
        let inbox = Inbox::new("billing");
        assert!(inbox.once(&mut session, &message(1, 0)).await.unwrap());
        session.run("update effects set handled = 2").await.unwrap();
    });
    let waiting =
        "select count(*) from pg_stat_activity where wait_event_type = 'Lock' and datname = 'lost_process'";
    world.wait_for(1, waiting).await;
    process.shutdown_background();

    let mut session = world.connect().await;
    session.begin().await.unwrap();
    let (inbox, message) = (Inbox::new("billing"), message(1, 0));
    let marked = timeout(TIMEOUT, inbox.once(&mut session, &message)).await;
    assert!(marked.expect("the mark is still locked").unwrap());
}
