//! The journal in the database: its forced writes, and data that differs from what the cluster has seen
//! (R11).

use std::sync::Arc;

use unanimo_client::Decision;
use unanimo_core::RequestHash;
use unanimo_harness::{AbsentStandby, PostgresServer, fresh_folder, retry_until_ok};
use unanimo_participant::shared_journal::{Lookup, Promise, SharedJournal};
use unanimo_participant::{Bytes, Preparation, ResourceManager as _};
use unanimo_postgres::PostgresOptions;

use crate::admin::POSITION;
use crate::cluster::Shop;
use crate::driver::Postgres;
use crate::per_database::Kind;
use crate::per_database::journal::{buy_lamps, expect_outdated, stop_reason};
use crate::processes::{Process, submit_bytes, wait_for_lock};
use crate::support::{Script, Scripts, World, connect, journal_at, plan, run, take_seat, transaction};

pub(crate) fn seat(number: u32) -> Script {
    Script::new(&[&format!("insert into seats values ({number}, 'a')")])
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_dump_is_refused_without_a_restart_of_the_server() {
    let world = World::new("dumped").await;
    let shop = Shop::start().await;
    let process = Process::start(&world.url, shop.without_folder("dumped", 1)).await;
    buy_lamps(&world, &shop, 1).await;
    let dump = "create table dump (like unanimo_participants including all); insert into dump table unanimo_participants";
    world.run(dump).await;
    buy_lamps(&world, &shop, 2).await;
    process.kill();

    let dumped = world.number("select max(position) from dump").await;
    let restore = "drop table unanimo_participants; alter table dump rename to unanimo_participants";
    world.run(restore).await;
    expect_outdated(
        Kind::Prepared
            .start_unregistered(&world.url, shop.without_folder("dumped", 2))
            .await,
    )
    .await;
    // A refused start must not advance the position, or repeated starts would catch up with the cluster's
    // witness.
    assert_eq!(world.number(POSITION).await, dumped);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promise_costs_one_forced_write() {
    const PROMISES: usize = 24;
    // A long delay, so that the server's WAL writer does not flush the records of asynchronous commits.
    let settings = [("max_prepared_transactions", "400"), ("wal_writer_delay", "10s")];
    let server = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let world = World::at(&server.url("postgres"), "forced").await;
    let elsewhere = World::new("forced_elsewhere").await;
    let shop = Shop::start().await;
    // Its name sorts last, so the leader asks the measured participant first.
    let other = Process::start(&elsewhere.url, shop.without_folder("waiting", 2)).await;
    let slow = Script::new(&[&wait_for_lock(82)]).bytes();
    let version = "select current_setting('server_version_num')::int";
    let version: i32 = world.client.query_one(version, &[]).await.unwrap().get(0);
    let count = if version >= 180_000 {
        // The context `init` counts the creation of WAL segments, which `wal_sync` leaves out.
        "select sum(fsyncs)::bigint from pg_stat_io where object = 'wal' and context = 'normal'"
    } else {
        "select wal_sync from pg_stat_wal"
    };
    let forced = async || world.client.query_one(count, &[]).await.unwrap().get::<_, i64>(0);
    let prepared = "pg_prepared_xacts";
    let reserved = "unanimo_reservations where operation is not null";
    for (name, promised, port) in [("forced", prepared, 1), ("reserving", reserved, 3)] {
        let start = async |options| match name {
            "forced" => Process::start(&world.url, options).await,
            _ => Process::start_reserving(&world.url, options).await,
        };
        let process = start(shop.without_folder(name, port)).await;
        // The other participant votes last, so that there are no decisions during the measurement.
        elsewhere.run("select pg_advisory_lock(82)").await;
        // The server's processes report their counters when they become idle.
        let before = loop {
            let before = forced().await;
            tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
            if forced().await == before {
                break before;
            }
        };
        let mut submitted = Vec::new();
        for number in 1..=PROMISES {
            let insert = format!(
                "insert into seats values ({}, 'a')",
                usize::from(port) * 100 + number
            );
            let operation = match name {
                "forced" => Script::new(&[&insert]).bytes(),
                // A service may switch off `synchronous_commit`. The promise has to wait for the disk
                // nevertheless.
                _ => plan([&["set local synchronous_commit = off", &insert], &[], &[]]),
            };
            submitted.push(submit_bytes(
                &shop,
                [(name, operation), ("waiting", slow.clone())],
            ));
            world
                .wait_until(&format!("select count(*) = {number} from {promised}"))
                .await;
        }
        // The server's processes report the remaining counts when they end.
        process.kill();
        let ended = "select count(*) = 1 from pg_stat_activity where backend_type = 'client backend'";
        world.wait_until(ended).await;
        let promises = PROMISES as i64;
        let written = forced().await - before;
        // Registrations add a few writes.
        assert!(
            (promises..promises * 3 / 2).contains(&written),
            "{name}: {written} forced writes"
        );
        // The last vote may have been lost with the process, so a new process repeats it.
        let next = start(shop.without_folder(name, port)).await;
        elsewhere.run("select pg_advisory_unlock(82)").await;
        for submitted in submitted {
            assert_eq!(submitted.await.unwrap().unwrap(), Decision::Commit);
        }
        next.kill();
    }
    other.kill();
}

/// Creates a resource manager and its shared journal without starting a participant, and confirms the
/// generation in place of the cluster.
pub(crate) async fn start_registered(
    options: &PostgresOptions,
    address: &str,
) -> (Postgres, Arc<dyn SharedJournal>) {
    let mut options = options.clone();
    options.shares_journal = true;
    let postgres = Postgres::connect_with(options).await.unwrap().operation(run);
    let journal = journal_at(&postgres, address).await;
    (postgres, journal)
}

/// Delays deletions of records until this lock is released, so that another process can write its record
/// first.
async fn delay_deletions(world: &World, lock: u32) {
    let delay = format!(
        "create function wait() returns trigger language plpgsql as \
         $$ begin perform pg_advisory_xact_lock_shared({lock}); return null; end $$; \
         create trigger wait before delete on unanimo_promises for each statement execute function wait(); \
         select pg_advisory_lock({lock})"
    );
    world.run(&delay).await;
}

/// Promises a transaction in this process once the other process releases the branch lock. Checks that
/// `delayed_call`, the other process's late deletion, leaves the new record intact.
async fn assert_later_promise_keeps_record(
    world: &World,
    (postgres, journal): (Postgres, Arc<dyn SharedJournal>),
    lock: u32,
    delayed_call: impl Future<Output = ()>,
) {
    let (tx, hash) = (transaction(1), RequestHash::NONE);
    retry_until_ok("the branch is unlocked", async || {
        postgres.prepare(tx, take_seat(2)).await
    })
    .await;
    let promised = journal.promise(tx, hash, "other".into()).await;
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    let unlock = format!("select pg_advisory_unlock({lock})");
    world.run(&unlock).await;
    delayed_call.await;
    match journal.find(tx).await.unwrap() {
        Lookup::Promised { record, .. } => assert_eq!(record, "other"),
        found => panic!("{found:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_prepare_is_refused_if_the_watermark_passes_it_mid_promise() {
    let world = World::new("closing_repeat").await;
    let (postgres, journal) = start_registered(&world.options(), "127.0.0.1:1").await;
    let (tx, hash) = (transaction(1), RequestHash::NONE);
    postgres.prepare(tx, take_seat(1)).await.unwrap();
    journal.promise(tx, hash, "first".into()).await.unwrap();
    postgres.commit(tx, Bytes::new()).await.unwrap();
    postgres.forget(&[tx]).await.unwrap();
    let delay = "create function wait() returns trigger language plpgsql as \
                 $$ begin perform pg_advisory_xact_lock_shared(88); return new; end $$; \
                 create trigger wait before insert on unanimo_marks for each row execute function wait(); \
                 select pg_advisory_lock(88)";
    world.run(delay).await;
    postgres.prepare(tx, take_seat(2)).await.unwrap();
    let closing = async {
        world
            .wait_until("select exists (select from unanimo_promises)")
            .await;
        journal.close_below(transaction(2)).await.unwrap();
        world.run("select pg_advisory_unlock(88)").await;
    };
    let (repeated, ()) = tokio::join!(journal.promise(tx, hash, "second".into()), closing);
    assert_eq!(repeated.unwrap(), Promise::Elsewhere);

    let below = transaction(3);
    journal.close_below(below).await.unwrap();
    assert_eq!(journal.find(tx).await.unwrap(), Lookup::Closed { below });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_operation_does_not_hide_that_its_transaction_is_closed() {
    let world = World::new("closed_repeat").await;
    let (postgres, journal) = start_registered(&world.options(), "127.0.0.1:1").await;
    let (tx, below, hash) = (transaction(1), transaction(2), RequestHash::NONE);
    postgres.prepare(tx, take_seat(1)).await.unwrap();
    journal.promise(tx, hash, "first".into()).await.unwrap();
    postgres.commit(tx, Bytes::new()).await.unwrap();
    journal.close_below(below).await.unwrap();

    // The repeated operation conflicts with the row that it has committed, and no mark records that commit.
    let failed = postgres.prepare(tx, take_seat(1)).await.unwrap_err();
    assert!(failed.to_string().contains("another process"), "{failed}");
    postgres.prepare(tx, take_seat(2)).await.unwrap();
    assert_eq!(journal.find(tx).await.unwrap(), Lookup::Closed { below });
    let refused = journal.promise(tx, hash, "second".into()).await.unwrap();
    assert!(matches!(refused, Promise::No { .. }), "{refused:?}");
    assert_eq!(journal.find(tx).await.unwrap(), Lookup::Closed { below });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_promise_leaves_the_record_of_another_process_alone() {
    let world = World::new("two_records").await;
    let (one, records) = start_registered(&world.options(), "127.0.0.1:1").await;
    let other = start_registered(&world.options(), "127.0.0.1:2").await;
    delay_deletions(&world, 83).await;
    // The server refuses to prepare a transaction with a temporary table, after the record was written.
    let temporary = Script::new(&["create temporary table seen (seat int)"]);
    one.prepare(transaction(1), temporary.bytes()).await.unwrap();
    let refused = tokio::spawn(async move {
        let promise = records.promise(transaction(1), RequestHash::NONE, "one".into());
        promise.await
    });
    assert_later_promise_keeps_record(&world, other, 83, async {
        let refused = refused.await.unwrap();
        assert!(matches!(refused, Ok(Promise::No { .. })), "{refused:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_without_a_function_for_operations_refuses_only_what_no_other_has_promised() {
    let world = World::new("without_function").await;
    let (promising, records) = start_registered(&world.options(), "127.0.0.1:1").await;
    promising.prepare(transaction(1), take_seat(1)).await.unwrap();
    let promised = records
        .promise(transaction(1), RequestHash::NONE, "record".into())
        .await;
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    let mut options = world.options();
    options.shares_journal = true;
    let refusing = Postgres::connect_with(options).await.unwrap();
    let error = refusing.prepare(transaction(1), take_seat(1)).await.unwrap_err();
    assert!(error.to_string().contains("another process"), "{error}");
    let vote = refusing.prepare(transaction(2), take_seat(2)).await.unwrap();
    assert!(
        matches!(&vote, Preparation::NoWith(reason) if reason.contains("no one-shot operations")),
        "{vote:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unregistered_data_gives_no_final_refusal() {
    let world = World::new("unregistered_refusal").await;
    let (postgres, _) = start_registered(&world.options(), "127.0.0.1:1").await;
    let refuse = |number| postgres.prepare(transaction(number), Script::new(&["select 1 / 0"]).bytes());
    assert!(matches!(refuse(1).await, Ok(Preparation::NoWith(_))));
    // Gives the table a new file, as the restore of a dump does.
    world.run("vacuum full unanimo_participants").await;
    let error = refuse(2).await.unwrap_err();
    assert!(error.to_string().contains("another process"), "{error}");
}

/// The server releases the lock of a branch as soon as a statement fails.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_statement_leaves_the_promise_of_another_process_alone() {
    let world = World::new("failed_statement").await;
    let (one, records) = start_registered(&world.options(), "127.0.0.1:1").await;
    let (other, other_records) = start_registered(&world.options(), "127.0.0.1:2").await;
    let (tx, hash) = (transaction(1), RequestHash::NONE);
    let failing = Script::new(&[
        "insert into seats values (1, 'a')",
        "insert into seats values (1, 'b')",
    ]);
    one.prepare(tx, failing.ignoring_errors().bytes()).await.unwrap();
    // The server sends the error before it releases the lock.
    let is_aborted = "select exists (select from pg_stat_activity where state = 'idle in transaction (aborted)' \
                      and starts_with(application_name, 'unanimo/test/failed_statement/'))";
    world.wait_until(is_aborted).await;
    other.prepare(tx, take_seat(2)).await.unwrap();
    let promised = other_records.promise(tx, hash, "other".into()).await;
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    let refused = records.promise(tx, hash, "one".into()).await;
    assert!(matches!(refused, Ok(Promise::No { .. })), "{refused:?}");
    match records.find(tx).await.unwrap() {
        Lookup::Promised { record, .. } => assert_eq!(record, "other"),
        found => panic!("{found:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manually_rolled_back_promise_stays_lost_after_a_refused_retry() {
    let world = World::new("refused_again").await;
    let (one, records) = start_registered(&world.options(), "127.0.0.1:1").await;
    let (other, other_records) = start_registered(&world.options(), "127.0.0.1:2").await;
    let (tx, hash) = (transaction(1), RequestHash::NONE);
    one.prepare(tx, take_seat(1)).await.unwrap();
    let promised = records.promise(tx, hash, "record".into()).await;
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    world.roll_back_by_hand().await;
    // The server refuses to prepare a transaction with a temporary table, after the record was written again.
    let temporary = Script::new(&["create temporary table seen (seat int)"]);
    other.prepare(tx, temporary.bytes()).await.unwrap();
    let refused = other_records.promise(tx, hash, "record".into()).await;
    assert!(matches!(refused, Ok(Promise::No { .. })), "{refused:?}");
    for (process, journal) in [(one, records), (other, other_records)] {
        let found = journal.find(tx).await.unwrap();
        assert!(matches!(found, Lookup::Unprepared { .. }), "{found:?}");
        let error = process.commit(tx, Bytes::new()).await.unwrap_err();
        assert!(error.to_string().starts_with("a promise is lost"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_process_sees_a_manual_commit() {
    let world = World::new("by_hand").await;
    let (one, records) = start_registered(&world.options(), "127.0.0.1:1").await;
    let (other, other_records) = start_registered(&world.options(), "127.0.0.1:2").await;
    let (tx, request) = (transaction(1), RequestHash::from_bytes([7; 32]));
    one.prepare(tx, take_seat(1)).await.unwrap();
    let promised = records.promise(tx, request, "one".into()).await;
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    world.roll_back_by_hand().await;
    let found = other_records.find(tx).await.unwrap();
    assert!(matches!(found, Lookup::Unprepared { .. }), "{found:?}");
    assert!(other.commit(tx, Bytes::new()).await.is_err());
    // Retries the call, because the first reply may be lost.
    for _ in 0..2 {
        records.settle(tx, request).await.unwrap();
        assert_eq!(
            other_records.find(tx).await.unwrap(),
            Lookup::Committed { request }
        );
    }
    other.commit(tx, Bytes::new()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_leaves_the_record_of_a_later_promise_alone() {
    let world = World::new("late_record").await;
    let (one, records) = start_registered(&world.options(), "127.0.0.1:1").await;
    let other = start_registered(&world.options(), "127.0.0.1:2").await;
    one.prepare(transaction(1), take_seat(1)).await.unwrap();
    let promise = records.promise(transaction(1), RequestHash::NONE, "one".into());
    let promised = promise.await;
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    delay_deletions(&world, 84).await;
    let aborted = tokio::spawn(async move { one.abort(transaction(1), Some(Bytes::new())).await });
    assert_later_promise_keeps_record(&world, other, 84, async { aborted.await.unwrap().unwrap() }).await;
}

/// The vacuum waits for the prepared transaction, and later statements on the table queue behind the vacuum.
#[tokio::test(flavor = "multi_thread")]
async fn another_process_ends_a_promise_that_a_vacuum_waits_for() {
    let world = World::new("vacuumed").await;
    let mut options = world.options();
    options.finishing_connections = 1;
    let (one, records) = start_registered(&options, "127.0.0.1:1").await;
    let (other, journal) = start_registered(&options, "127.0.0.1:2").await;
    let request = RequestHash::from_bytes([7; 32]);
    for (tx, commits) in [(transaction(2), false), (transaction(3), true)] {
        one.prepare(tx, take_seat(1)).await.unwrap();
        let promised = records.promise(tx, request, "one".into()).await;
        assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
        let client = connect(&world.url).await;
        let vacuum = tokio::spawn(async move { client.batch_execute("vacuum full unanimo_marks").await });
        let waits =
            "select exists (select from pg_locks where relation = 'unanimo_marks'::regclass and not granted)";
        world.wait_until(waits).await;

        let found = journal.find(tx).await.unwrap();
        assert!(matches!(found, Lookup::Promised { .. }), "{found:?}");
        // These calls block on the table of marks, so they must time out and release the only connection for
        // commits.
        let unknown = journal.find(transaction(9)).await.map(drop);
        for refused in [unknown, journal.close_below(transaction(1)).await] {
            let error = unanimo_core::error_chain(&refused.unwrap_err());
            assert!(error.contains("lock timeout"), "{error}");
        }
        match commits {
            true => other.commit(tx, Bytes::new()).await.map(drop).unwrap(),
            false => other.abort(tx, Some(Bytes::new())).await.unwrap(),
        }
        vacuum.await.unwrap().unwrap();
    }
    assert_eq!(journal.find(transaction(2)).await.unwrap(), Lookup::Nothing);
    assert_eq!(
        journal.find(transaction(3)).await.unwrap(),
        Lookup::Committed { request }
    );
}

/// The server may still run the last statement of the dead process.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_process_does_not_own_its_predecessors_branch() {
    let world = World::new("same_address").await;
    let (dead, _) = start_registered(&world.options(), "127.0.0.1:1").await;
    dead.prepare(transaction(1), take_seat(1)).await.unwrap();
    let (_, restarted) = start_registered(&world.options(), "127.0.0.1:1").await;
    let (_, other) = start_registered(&world.options(), "127.0.0.1:2").await;
    for journal in [restarted, other] {
        let found = journal.find(transaction(1)).await.unwrap();
        assert!(!matches!(found, Lookup::Held { by: Some(_) }), "{found:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_sends_heartbeats_while_all_connections_for_commits_wait() {
    let settings = [("max_prepared_transactions", "400")];
    let server = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let world = World::at(&server.url("postgres"), "stalled").await;
    let mut options = world.options();
    options.finishing_connections = 1;
    let (_postgres, journal) = start_registered(&options, "127.0.0.1:1").await;
    // Simulates a stalled disk: commits wait for a standby that does not exist.
    AbsentStandby::require(&world.url).await;
    let committing = Arc::clone(&journal);
    let committing = tokio::spawn(async move { committing.sync().await });
    let waits = "select exists (select from pg_stat_activity where wait_event = 'SyncRep')";
    world.wait_until(waits).await;
    let state = journal.heartbeat("127.0.0.1:1").await.unwrap();
    assert_eq!(state.addresses, ["127.0.0.1:1"]);
    assert!(!committing.is_finished());
}

/// A WAL consumer such as Debezium would look up a topic for each logical message.
#[tokio::test(flavor = "multi_thread")]
async fn the_journal_emits_no_logical_wal_messages() {
    let settings = [("max_prepared_transactions", "400"), ("wal_level", "logical")];
    let server = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let world = World::at(&server.url("postgres"), "followed").await;
    let follow = "select pg_create_logical_replication_slot('reader', 'test_decoding')";
    world.run(follow).await;
    let (postgres, journal) = start_registered(&world.options(), "127.0.0.1:1").await;
    postgres.prepare(transaction(1), take_seat(1)).await.unwrap();
    let promise = journal.promise(transaction(1), RequestHash::NONE, "record".into());
    assert!(matches!(promise.await, Ok(Promise::Yes(_))));
    let found = journal.find(transaction(1)).await;
    assert!(matches!(found, Ok(Lookup::Promised { .. })), "{found:?}");
    journal.sync().await.unwrap();
    let read = "select count(*) filter (where data like 'table %'), count(*) filter (where data like 'message:%') \
                from pg_logical_slot_peek_changes('reader', null, null)";
    let read = world.client.query_one(read, &[]).await.unwrap();
    assert!(read.get::<_, i64>(0) > 0, "the WAL has no table changes");
    assert_eq!(read.get::<_, i64>(1), 0, "the WAL has logical messages");
}

/// The journals of a preparing and a reserving process of one participant, before their first heartbeat.
async fn journals_of_both_kinds(world: &World) -> [Arc<dyn SharedJournal>; 2] {
    let mut options = world.options();
    options.shares_journal = true;
    let preparing = Postgres::connect_with(options.clone()).await.unwrap();
    let reserving = Postgres::connect_with(options).await.unwrap();
    [
        preparing.operation(run).shared_journal().unwrap(),
        reserving.reservation(Scripts).shared_journal().unwrap(),
    ]
}

async fn assert_kind_is_refused(journal: &dyn SharedJournal) {
    let error = journal.heartbeat("127.0.0.1:2").await.unwrap_err();
    assert!(error.to_string().contains("new participant name"), "{error}");
}

/// Each kind of promises has its own table of marks, so a process of the other kind would run a repeated
/// Prepare again.
#[tokio::test(flavor = "multi_thread")]
async fn a_process_with_another_promise_kind_is_refused() {
    for (name, first) in [("kind_prepared", 0), ("kind_reserved", 1)] {
        let world = World::new(name).await;
        let journals = journals_of_both_kinds(&world).await;
        let (own, other) = (&*journals[first], &*journals[1 - first]);
        own.heartbeat("127.0.0.1:1").await.unwrap();
        assert_kind_is_refused(other).await;
        let state = own.heartbeat("127.0.0.1:1").await.unwrap();
        assert_eq!(state.addresses, ["127.0.0.1:1"]);
        own.leave().await.unwrap();
        assert_kind_is_refused(other).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_starts_with_different_promise_kinds_admit_only_one() {
    let world = World::new("two_kinds").await;
    let [preparing, reserving] = journals_of_both_kinds(&world).await;
    let (one, other) = tokio::join!(
        preparing.heartbeat("127.0.0.1:1"),
        reserving.heartbeat("127.0.0.1:2")
    );
    assert_ne!(one.is_ok(), other.is_ok(), "{one:?}, {other:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_process_checks_its_kind_in_a_restored_database() {
    let world = World::new("kind_restored").await;
    let [suspended, reserving] = journals_of_both_kinds(&world).await;
    suspended.heartbeat("127.0.0.1:2").await.unwrap();
    // Like a restore, this gives the table a new file.
    let restore = "truncate unanimo_participants";
    world.run(restore).await;
    reserving.heartbeat("127.0.0.1:1").await.unwrap();
    assert_kind_is_refused(&*suspended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_survives_a_table_rewrite_unless_the_stored_promise_kind_changed() {
    let world = World::new("rewritten").await;
    let shop = Shop::start().await;
    let process = Process::start(&world.url, shop.without_folder("rewritten", 1)).await;
    buy_lamps(&world, &shop, 1).await;
    let rewrite = "cluster unanimo_participants using unanimo_participants_pkey";
    world.run(rewrite).await;
    buy_lamps(&world, &shop, 1).await;
    assert_eq!(world.lamps().await, (18, 2));

    let other = "update unanimo_participants set cluster_identity = 'Postgres::reservation' where participant like '%/kind'";
    for statement in [other, rewrite] {
        world.run(statement).await;
    }
    let reason = stop_reason(&process).await;
    assert!(reason.to_string().contains("new participant name"), "{reason}");
    process.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_config_reload_can_strengthen_synchronous_commit_but_not_weaken_it() {
    for (before, after) in [("on", "off"), ("local", "on")] {
        assert_eq!(
            settings_of_commits(before, after).await,
            ["on", "on"],
            "{before}, {after}"
        );
    }
}

async fn reload_synchronous_commit(world: &World, value: &str) {
    for statement in [
        &format!("alter system set synchronous_commit = {value}"),
        "select pg_reload_conf()",
    ] {
        world.run(statement).await;
    }
    world
        .wait_until(&format!(
            "select current_setting('synchronous_commit') = '{value}'"
        ))
        .await;
}

/// The values of `synchronous_commit` in a sync and on a connection for decisions, after a reload.
async fn settings_of_commits(before: &str, after: &str) -> Vec<String> {
    let server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "50")]).unwrap();
    let world = World::at(&server.url("postgres"), "reconfigured").await;
    reload_synchronous_commit(&world, before).await;
    let (_postgres, journal) = start_registered(&world.options(), "127.0.0.1:1").await;
    let note = "create table settings (setting text not null);
                create function note() returns trigger language plpgsql as
                    'begin insert into settings values (current_setting(''synchronous_commit'')); return new; end';
                create trigger note before insert on unanimo_participants for each row execute function note();
                create trigger note before insert on unanimo_marks for each row execute function note()";
    world.run(note).await;
    reload_synchronous_commit(&world, after).await;
    journal.sync().await.unwrap();
    journal.settle(transaction(1), RequestHash::NONE).await.unwrap();
    let settings = world
        .client
        .query_one("select array_agg(setting) from settings", &[])
        .await;
    settings.unwrap().get(0)
}
