//! Creation of the tables: concurrently, without the CREATE privilege, and by a restore.

use std::future::pending;
use std::sync::Arc;

use unanimo_harness::{Log, MariaDbServer, wait_until};
use unanimo_messages::saga::{Progress, Saga, Status, Step, create_saga_tables};
use unanimo_messages::{
    BoxError, Connection as _, Consumer, Database as _, Dialect, Inbox, Message, Outbox,
    create_consumer_tables,
};
use unanimo_service_database::servers::folder;
use unanimo_service_database::session::{Service, Session};
use unanimo_service_database::world::{World, message};
use unanimo_values::error_chain;

use super::broker::Broker;
use super::consumers::quick;
use super::crashing_database::CrashingSession;
use super::sagas::{Order, Shop, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_table_creation_is_serialized() {
    const PROCESSES: i64 = 8;
    for world in World::both("together").await {
        let mut first = world.connect().await;
        // MariaDB cannot create tables within a transaction.
        if world.dialect == Dialect::Postgres {
            first.begin().await.unwrap();
            Outbox::create_tables(&mut first).await.unwrap();
        }
        let others = (0..PROCESSES).map(|_| {
            let database = world.database.clone();
            tokio::spawn(async move {
                let mut session = database.connect().await?;
                create_consumer_tables(&mut session).await?;
                Outbox::create_tables(&mut session).await
            })
        });
        let others: Vec<_> = others.collect();
        if world.dialect == Dialect::Postgres {
            let waiting = "select count(*) from pg_stat_activity where wait_event_type = 'Lock' and datname = 'together'";
            world.wait_for(PROCESSES, waiting).await;
            first.commit().await.unwrap();
        }
        for other in others {
            other.await.unwrap().unwrap();
        }
        let messages = "select count(*) from unanimo_outbox";
        assert_eq!(world.integers(messages).await, [0]);
    }
}

#[tokio::test]
async fn existing_tables_need_no_right_to_create_them() {
    for world in World::both("migrated").await {
        let (grant, administrator) = match world.dialect {
            Dialect::Postgres => ("revoke create on schema public from public", "//postgres@"),
            Dialect::MariaDb => (
                "grant select, insert, update on migrated.* to migrated",
                "//root@",
            ),
        };
        world.run("create user migrated").await;
        world.run(grant).await;
        let service = Service::new(&world.url.replace(administrator, "//migrated@")).await;
        let mut sql = service.connect().await.unwrap();
        create_consumer_tables(&mut sql).await.unwrap();
        let missing = Outbox::create_tables(&mut sql).await.unwrap_err();
        assert!(error_chain(&*missing).contains("denied"), "{missing:?}");
        Outbox::create_tables(&mut world.connect().await).await.unwrap();
        Outbox::create_tables(&mut sql).await.unwrap();
    }
}

/// New, empty tables in the first schema would hide the existing inbox, and with it the marks of handled
/// messages.
#[tokio::test]
async fn tables_in_a_later_schema_of_the_search_path_are_kept() {
    let world = World::new(Dialect::Postgres, "later_schema").await;
    let mut sql = world.connect().await;
    sql.run("create schema app; set search_path = app, public")
        .await
        .unwrap();
    create_consumer_tables(&mut sql).await.unwrap();
    let created = "select count(*) from pg_tables where schemaname = 'app'";
    assert_eq!(world.integers(created).await, [0]);
}

/// The compact format limits an indexed column to 767 bytes.
#[tokio::test]
async fn tables_are_created_although_the_default_row_format_is_compact() {
    let server =
        MariaDbServer::start(&folder("compact"), &[("innodb-default-row-format", "compact")]).unwrap();
    let world = World::at(server.url("main"), Dialect::MariaDb).await;
    let mut sql = world.connect().await;
    create_consumer_tables(&mut sql).await.unwrap();
    Outbox::create_tables(&mut sql).await.unwrap();
    create_saga_tables(&mut sql).await.unwrap();
    let compact = "select count(*) from information_schema.tables where table_schema = 'main' and row_format = 'Compact'";
    assert_eq!(world.integers(compact).await, [0]);
}

/// `pg_restore` adds primary keys after the rows.
#[tokio::test]
async fn nothing_counts_as_new_while_a_table_lacks_its_primary_key() {
    let world = World::new(Dialect::Postgres, "without_keys").await;
    let (mut sql, inbox) = (world.connect().await, Inbox::new("billing"));
    Outbox::create_tables(&mut sql).await.unwrap();
    create_saga_tables(&mut sql).await.unwrap();
    let drop_key = |table: &str| format!("alter table {table} drop constraint {table}_pkey;");
    let days = (0..40).map(|day| drop_key(&format!("unanimo_inbox_{day:02}")));
    let saga = Saga::new("checkout").step(Step::new("pay", async |_: &mut Session, _: &mut u32| {
        Ok(Progress::Done)
    }));
    let message = Message {
        offset: Some(inbox.offsets(world.database.clone()).offset("orders/0", 5, 5)),
        ..message(1, 1)
    };
    for restore in [
        days.collect(),
        drop_key("unanimo_inbox_offsets"),
        drop_key("unanimo_sagas"),
    ] {
        sql.begin().await.unwrap();
        sql.run(&restore).await.unwrap();
        let handle = async {
            inbox.once(&mut sql, &message).await?;
            saga.begin(&mut sql, "1", &0).await
        };
        let error = error_chain(&*handle.await.expect_err(&restore));
        assert!(error.contains("no unique or exclusion constraint"), "{error}");
        sql.run("rollback").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_waits_until_its_tables_are_safe() {
    Log::of_process();
    for world in World::both("unsafe_inbox").await {
        let remedy = world.make_unsafe("unanimo_inbox_07").await;
        let broker = Broker::default();
        broker.send([message(1, 0)]);
        let handler = async move |_: Message| -> Result<(), BoxError> { Ok(()) };
        let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone());
        let running = tokio::spawn(consumer.options(quick()).run(handler, pending()));
        wait_until("the remedy", async || {
            Log::of_process().count(&[&remedy]) > 0 || broker.len() == 0
        })
        .await;
        assert_eq!(broker.len(), 1);
        world.run(&remedy).await;
        broker.until_empty().await;
        running.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saga_waits_until_its_table_is_safe() {
    Log::of_process();
    for shop in Shop::both("unsafe_sagas").await {
        let remedy = shop.world.make_unsafe("unanimo_sagas").await;
        let step = Step::new("pay", async |_: &mut CrashingSession, _: &mut Order| {
            Ok(Progress::Done)
        });
        let saga = Arc::new(Saga::new("checkout").step(step));
        shop.begin(&saga, "1").await;
        let running = shop.run(&saga, "checkout", shop.database(), quick());
        let sagas = shop.sagas("checkout");
        let running_sagas = "select count(*) from unanimo_sagas where status = 'running'";
        let is_running = async || shop.world.integers(running_sagas).await == [1];
        wait_until("the remedy", async || {
            Log::of_process().count(&[&remedy]) > 0 || !is_running().await
        })
        .await;
        assert!(is_running().await);
        shop.world.run(&remedy).await;
        wait_for(&sagas, "1", Status::Finished).await;
        running.abort();
    }
}
