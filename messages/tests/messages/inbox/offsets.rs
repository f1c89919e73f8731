//! Offsets that are stored with the effects of their messages.

use tokio::task::block_in_place;
use unanimo_harness::MariaDbServer;
use unanimo_messages::{Connection as _, Dialect, Inbox, Mark, Message, OffsetStore, create_consumer_tables};
use unanimo_service_database::session::Session;
use unanimo_service_database::world::{World, message};

const LOG: &str = "orders/0";
const ROWS: &str = "select count(*) from unanimo_inbox_offsets";

/// Marks a message that covers the offsets `from..=offset`, and leaves its transaction open. The mark travels
/// as JSON, as in a distributed transaction.
async fn mark(
    world: &World,
    (inbox, store): (&Inbox, &OffsetStore),
    number: u64,
    (from, offset): (i64, i64),
) -> Session {
    let message = Message {
        offset: Some(store.offset(LOG, from, offset)),
        ..message(number, 0)
    };
    let mark: Mark = serde_json::from_value(serde_json::to_value(Mark::from(&message)).unwrap()).unwrap();
    let mut sql = world.connect().await;
    sql.begin().await.unwrap();
    inbox.once(&mut sql, mark).await.unwrap();
    sql
}

#[tokio::test]
async fn an_offset_is_committed_with_its_effects_and_blocks_no_other() {
    for world in World::both("offsets").await {
        let inbox = Inbox::new("billing");
        let store = inbox.offsets(world.database.clone());
        let resume_at = async || store.resume_at(LOG).await.unwrap();
        assert_eq!(resume_at().await, None);
        assert!(!store.has(LOG).await.unwrap());
        store.reset(LOG, 5).await.unwrap();
        assert!(store.has(LOG).await.unwrap());

        let mut first = mark(&world, (&inbox, &store), 1, (5, 5)).await;
        let mut second = mark(&world, (&inbox, &store), 2, (6, 8)).await;
        second.commit().await.unwrap();
        assert_eq!(resume_at().await, Some(5));
        first.commit().await.unwrap();
        assert_eq!(resume_at().await, Some(9));
        assert_eq!(store.resume_at("orders/1").await.unwrap(), None);

        // The relay has sent the first message again.
        let mut repeated = mark(&world, (&inbox, &store), 1, (9, 9)).await;
        repeated.commit().await.unwrap();
        let mut elsewhere = mark(&world, (&Inbox::new("audit"), &store), 3, (10, 10)).await;
        elsewhere.commit().await.unwrap();
        let mut open = mark(&world, (&inbox, &store), 3, (10, 10)).await;
        assert!(store.checkpoint(LOG, 10).await);
        assert_eq!(resume_at().await, Some(10));
        assert_eq!(world.integers(ROWS).await, [1]);
        // The message becomes a dead letter while its branch is in doubt.
        let mut later = mark(&world, (&inbox, &store), 4, (11, 11)).await;
        later.commit().await.unwrap();
        assert!(store.checkpoint(LOG, 12).await);
        assert_eq!(world.integers(ROWS).await, [1]);
        open.commit().await.unwrap();

        // A late checkpoint from the partition's previous reader does not move the offset back, but a reset
        // does.
        assert!(store.checkpoint(LOG, 6).await);
        assert_eq!(resume_at().await, Some(12));
        store.reset(LOG, 2).await.unwrap();
        assert_eq!(resume_at().await, Some(2));
        let mut replayed = mark(&world, (&inbox, &store), 5, (2, 2)).await;
        replayed.commit().await.unwrap();
        assert!(store.checkpoint(LOG, 3).await);
        assert_eq!(world.integers(ROWS).await, [1]);
    }
}

#[tokio::test]
async fn an_open_transaction_does_not_block_offset_compaction() {
    for world in World::both("long_run").await {
        let store = Inbox::new("billing").offsets(world.database.clone());
        let rows: Vec<String> = (0..1000)
            .map(|from| format!("('billing', '{LOG}', {}, {from})", from + 1))
            .collect();
        let insert = "insert into unanimo_inbox_offsets values";
        world.run(&format!("{insert} {}", rows.join(", "))).await;
        let mut open = world.connect().await;
        open.begin().await.unwrap();
        open.run(&format!("{insert} ('audit', '{LOG}', 1, 0)"))
            .await
            .unwrap();
        assert!(store.checkpoint(LOG, 1000).await);
        assert_eq!(world.integers(ROWS).await, [1]);
    }
}

#[tokio::test]
async fn a_compaction_planned_for_a_small_table_does_not_read_other_partitions() {
    const SMALL: &str = "alter database small_offsets set plan_cache_mode = force_generic_plan;
        alter table unanimo_inbox_offsets set (autovacuum_enabled = off);
        insert into unanimo_inbox_offsets values ('audit', 'orders/0', -1, 0);
        analyze unanimo_inbox_offsets";
    const GROWN: &str = "insert into unanimo_inbox_offsets select 'audit', 'orders/0', n, n - 1 from generate_series(1, 1000) n;
        insert into unanimo_inbox_offsets values ('billing', 'orders/0', 1, 0)";
    let world = World::new(Dialect::Postgres, "small_offsets").await;
    world.run(SMALL).await;
    let store = Inbox::new("billing").offsets(world.database.clone());
    assert!(store.checkpoint(LOG, 0).await);
    world.run(GROWN).await;
    assert!(store.checkpoint(LOG, 1).await);
    // The session reports its statistics when it ends.
    drop(store);
    let deleted = "select n_tup_del from pg_stat_user_tables where relname = 'unanimo_inbox_offsets'";
    world.wait_for(1, deleted).await;
    let read = "select seq_tup_read + idx_tup_fetch from pg_stat_user_tables where relname = 'unanimo_inbox_offsets'";
    let read = world.integers(read).await[0];
    assert!(read < 1000, "{read} rows");
}

#[tokio::test]
async fn compactions_skip_the_deleted_rows_that_an_old_snapshot_retains() {
    const FILL: &str = "insert into unanimo_inbox_offsets select 'billing', 'orders/0', n, n - 1 from generate_series(1, 1000) n";
    let world = World::new(Dialect::Postgres, "dumped_offsets").await;
    world.run(FILL).await;
    let mut dump = world.connect().await;
    dump.run("begin isolation level repeatable read; select 1")
        .await
        .unwrap();
    let store = Inbox::new("billing").offsets(world.database.clone());
    for next in 991..=1000 {
        assert!(store.checkpoint(LOG, next).await);
    }
    // The session reports its statistics when it ends.
    drop(store);
    let deleted = "select n_tup_del from pg_stat_user_tables where relname = 'unanimo_inbox_offsets'";
    world.wait_for(1000, deleted).await;
    let read = "select idx_tup_read from pg_stat_user_indexes where relname = 'unanimo_inbox_offsets'";
    let read = world.integers(read).await[0];
    // Allows for one full pass.
    assert!(read < 3000, "{read} index entries");
}

#[tokio::test]
async fn a_partition_resumes_while_a_serializable_branch_is_in_doubt() {
    let world = World::new(Dialect::Postgres, "serial_offsets").await;
    world.expect_keys(0..1).await;
    world
        .run("alter database serial_offsets set default_transaction_isolation = serializable")
        .await;
    let inbox = Inbox::new("billing");
    let store = inbox.offsets(world.database.clone());
    store.reset(LOG, 5).await.unwrap();
    let mut branch = mark(&world, (&inbox, &store), 1, (5, 5)).await;
    branch.run("select from effects").await.unwrap();
    world.run("update effects set handled = 1").await;
    branch.run("prepare transaction 'serial_offsets'").await.unwrap();
    assert_eq!(store.resume_at(LOG).await.unwrap(), Some(5));
    world.run("commit prepared 'serial_offsets'").await;
    assert_eq!(store.resume_at(LOG).await.unwrap(), Some(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_resumes_only_after_effects_that_survive_a_crash() {
    let start =
        || MariaDbServer::start_without_background_flush(env!("CARGO_TARGET_TMPDIR").as_ref(), "resumed");
    let mut server = block_in_place(start).unwrap();
    let world = World::at(server.url("main"), Dialect::MariaDb).await;
    create_consumer_tables(&mut world.connect().await).await.unwrap();
    let inbox = Inbox::new("billing");
    let store = inbox.offsets(world.database.clone());
    store.reset(LOG, 5).await.unwrap();
    // Simulates commits that are visible, but not durable.
    let set = "set global innodb_flush_log_at_trx_commit =";
    world.run(&format!("{set} 0")).await;
    mark(&world, (&inbox, &store), 1, (5, 5))
        .await
        .commit()
        .await
        .unwrap();
    store.resume_at(LOG).await.unwrap();
    world.run(&format!("{set} 1")).await;

    assert_eq!(store.resume_at(LOG).await.unwrap(), Some(6));
    block_in_place(|| server.restart()).unwrap();
    assert_eq!(store.resume_at(LOG).await.unwrap(), Some(6));
}
