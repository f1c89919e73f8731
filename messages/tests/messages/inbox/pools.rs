//! Consumers on the pools of sqlx.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt as _;
use tokio::select;
use unanimo_harness::wait_until;
use unanimo_messages::{
    BoxError, Bytes, Column, Connection as _, Consumer, ConsumerOptions, Database, DeadLetters, Dialect,
    Inbox, Message, Row, Sql as _,
};
use unanimo_service_database::world::{World, message};

use super::broker::Broker;
use super::consumers::quick;

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_of_sqlx_is_the_database_of_a_consumer() {
    let world = World::new(Dialect::Postgres, "sqlx_pool").await;
    let pool = sqlx::PgPool::connect(&world.url).await.unwrap();
    read_and_roll_back(&pool).await;
    consume(&world, pool).await;

    let world = World::new(Dialect::Postgres, "sqlx08_pool").await;
    let pool = sqlx08::PgPool::connect(&world.url).await.unwrap();
    read_and_roll_back(&pool).await;
    consume(&world, pool).await;
}

/// sqlx mistakes the reply to a cancelled `COPY` for the reply to the next statement.
#[tokio::test]
async fn no_transaction_ends_successfully_after_a_cancelled_copy() {
    macro_rules! check {
        ($sqlx:ident, $name:literal) => {
            let world = World::new(Dialect::Postgres, $name).await;
            let pool = $sqlx::PgPool::connect(&world.url).await.unwrap();
            let create =
                "create table imports (line text check (pg_advisory_xact_lock_shared(918274) is not null))";
            $sqlx::raw_sql(create).execute(&pool).await.unwrap();
            for end in ["commit", "commit_with", "rollback"] {
                let mut sql = pool.connect().await.unwrap();
                // Caches the statement of `commit_with`.
                sql.begin().await.unwrap();
                sql.commit_with("set local lock_timeout = 0", &[])
                    .await
                    .unwrap();
                sql.begin().await.unwrap();
                // Delays the reply to the `COPY`.
                let mut lock = pool.connect().await.unwrap();
                lock.execute("select pg_advisory_lock(918274)", &[])
                    .await
                    .unwrap();
                let mut copy = sql.copy_in_raw("copy imports from stdin").await.unwrap();
                copy.send(&b"a\n"[..]).await.unwrap();
                assert!(copy.finish().now_or_never().is_none());
                drop(lock);
                let ended = match end {
                    "commit" => sql.commit().await,
                    "commit_with" => sql.commit_with("set local lock_timeout = 0", &[]).await,
                    _ => sql.rollback().await,
                };
                assert!(ended.is_err(), "{end}");
            }
        };
    }
    check!(sqlx, "sqlx_copy");
    check!(sqlx08, "sqlx08_copy");
}

async fn read_and_roll_back(database: &impl Database) {
    let mut sql = database.connect().await.unwrap();
    let query = "select 1::int2, 2::int4, 3::int8, 'a'::text, decode('00', 'hex'), null::text";
    let columns = vec![
        Column::Integer(1),
        Column::Integer(2),
        Column::Integer(3),
        Column::Bytes(Bytes::from_static(b"a")),
        Column::Bytes(Bytes::from_static(b"\0")),
        Column::Null,
    ];
    assert_eq!(sql.query(query, &[]).await.unwrap(), [Row(columns)]);
    sql.begin().await.unwrap();
    assert!(sql.execute("select 1 / 0", &[]).await.is_err());
    assert!(sql.commit().await.is_err());
}

/// Handles two messages, the first of which fails until an operator retries it.
async fn consume(world: &World, database: impl Database + Clone) {
    world.expect_keys(0..1).await;
    let (broker, is_repaired) = (Broker::default(), Arc::new(AtomicBool::new(false)));
    broker.send([message(1, 0), message(2, 0)]);
    let inbox = Inbox::new("billing");
    let (service, marks, repaired) = (database.clone(), inbox.clone(), Arc::clone(&is_repaired));
    let handler = async move |message: Message| -> Result<(), BoxError> {
        let mut sql = service.connect().await?;
        sql.begin().await?;
        if marks.once(&mut sql, &message).await? {
            sql.execute("update effects set handled = handled + 1", &[])
                .await?;
        }
        if !repaired.load(Ordering::Relaxed) {
            return Err("there is no customer 0".into());
        }
        sql.commit().await
    };
    let letters = DeadLetters::new(database.clone());
    let options = ConsumerOptions {
        attempts: 2,
        ..quick()
    };
    let consumer = Consumer::new(inbox, broker.subscribe(), database).options(options);
    let both_handled = async {
        wait_until("a message that waits for an operator", async || {
            let list = letters.list(0, 1).await.unwrap();
            list.iter().any(|letter| letter.next_attempt.is_none())
        })
        .await;
        is_repaired.store(true, Ordering::Relaxed);
        assert_eq!(letters.retry_all("billing").await.unwrap(), 1);
        world.wait_for(2, "select handled from effects").await;
    };
    select! {
        () = consumer.run(handler, pending()) => {}
        () = both_handled => {}
    }
}
