//! Records of promises in the database.

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{join, join_all, select_all};
use unanimo_core::RequestHash;
use unanimo_harness::{AbsentStandby, PostgresServer, fresh_folder, retry_until_ok};
use unanimo_participant::shared_journal::{Lookup, Promise};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager};
use unanimo_postgres::{BoxError, Sql, Vote};

use crate::driver::Postgres;
use crate::support::{Script, World, connect, connect_reserving, journal_of, take_seat, transaction};
use crate::unused_records::Service;

#[tokio::test(flavor = "multi_thread")]
async fn a_promise_is_recorded_while_all_connections_for_commits_are_in_use() {
    let world = World::new("recorded_apart").await;
    let mut options = world.options();
    (options.shares_journal, options.finishing_connections) = (true, 1);
    let postgres = world.preparing_with(options).await;
    let journal = journal_of(&postgres).await;
    postgres.prepare(transaction(1), take_seat(1)).await.unwrap();

    let mut blocking = connect(&world.url).await;
    let marks = blocking.transaction().await.unwrap();
    let mark = format!(
        "insert into unanimo_marks values ('test/recorded_apart', '{}', '') returning pg_backend_pid()",
        transaction(2)
    );
    let process: i32 = marks.query_one(&mark, &[]).await.unwrap().get(0);
    let settling = Arc::clone(&journal);
    let settling = tokio::spawn(async move { settling.settle(transaction(2), RequestHash::NONE).await });
    let waits =
        format!("select exists (select from pg_stat_activity where {process} = any(pg_blocking_pids(pid)))");
    world.wait_until(&waits).await;
    let promising = tokio::spawn(async move {
        let promise = journal.promise(transaction(1), RequestHash::NONE, "record".into());
        promise.await
    });
    let recorded = "select exists (select from unanimo_promises)";
    world.wait_until(recorded).await;
    assert!(
        !settling.is_finished(),
        "settle did not wait for the uncommitted mark"
    );
    marks.commit().await.unwrap();
    let promised = promising.await.unwrap();
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    settling.await.unwrap().unwrap();
}

/// The isolation level of the database user must apply only to operations, not to the library's own
/// statements.
#[tokio::test(flavor = "multi_thread")]
async fn a_promise_is_recorded_despite_a_concurrent_journal_update() {
    let world = World::new("isolated").await;
    let mut options = world.serializable_options();
    options.shares_journal = true;
    let postgres = world.preparing_with(options).await;
    let journal = journal_of(&postgres).await;
    postgres.prepare(transaction(1), take_seat(1)).await.unwrap();

    let mut other = connect(&world.url).await;
    let changing = other.transaction().await.unwrap();
    let change = "update unanimo_participants set position = position + 256, bucket = bucket + 1 \
                  where is_confirmed returning pg_backend_pid()";
    let process: i32 = changing.query_one(change, &[]).await.unwrap().get(0);
    let promising = tokio::spawn(async move {
        let promise = journal.promise(transaction(1), RequestHash::NONE, "record".into());
        // Unlike a promise, a sync does not retry if it misses the row.
        join(promise, journal.sync()).await
    });
    let both_wait = format!(
        "with first as (select pid from pg_stat_activity where {process} = any(pg_blocking_pids(pid))) \
         select count(*) = 2 from pg_stat_activity where pg_blocking_pids(pid) && (array(table first) || {process})"
    );
    world.wait_until(&both_wait).await;
    changing.commit().await.unwrap();
    let (promised, synced) = promising.await.unwrap();
    synced.unwrap();
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
}

/// The first promise is recorded alone, and the others in a batch behind it.
#[tokio::test]
async fn records_left_by_a_crash_are_replaced() {
    let world = World::new("left_records").await;
    let mut options = world.options();
    options.shares_journal = true;
    let postgres = world.preparing_with(options).await;
    let journal = journal_of(&postgres).await;
    let transactions = [1, 2, 3].map(transaction);
    for left in &transactions[..2] {
        let insert = format!("insert into unanimo_promises values ('test/left_records', '{left}', 0, 'old')");
        world.run(&insert).await;
    }
    for (tx, seat) in transactions.into_iter().zip(1..) {
        postgres.prepare(tx, take_seat(seat)).await.unwrap();
    }
    let promises = transactions.map(|tx| journal.promise(tx, RequestHash::NONE, tx.to_string().into()));
    for (tx, promised) in transactions.into_iter().zip(join_all(promises).await) {
        match (promised.unwrap(), journal.find(tx).await.unwrap()) {
            (Promise::Yes(voted), Lookup::Promised { witness, record }) => {
                assert_eq!((witness, record), (voted, tx.to_string().into()));
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Takes a seat twice. The future of the second statement is polled once, which sends the statement, and
/// dropped.
async fn take_twice(sql: &mut Sql, seat: i32) -> Result<Vote, BoxError> {
    let take = "insert into seats values ($1, 'a')";
    sql.execute(take, &[&seat]).await?;
    let _ = sql.execute(take, &[&seat]).now_or_never();
    Ok(Vote::Yes)
}

/// The server releases the branch's lock when the statement fails, so another process can prepare the same
/// branch meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_statement_that_fails_leaves_the_record_of_another_process_alone() {
    let world = World::new("dropped_statement").await;
    let mut options = world.options();
    options.shares_journal = true;
    let other = world.preparing_with(options.clone()).await;
    let one = Postgres::connect_with(options).await.unwrap();
    let one = one.operation(take_twice);
    let (records, other_records) = (journal_of(&one).await, journal_of(&other).await);
    let (tx, hash) = (transaction(1), RequestHash::NONE);
    one.prepare(tx, Bytes::from_static(b"1")).await.unwrap();
    retry_until_ok("the branch is unlocked", async || {
        other.prepare(tx, take_seat(2)).await
    })
    .await;
    let promised = other_records.promise(tx, hash, "other".into()).await;
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    let refused = records.promise(tx, hash, "one".into()).await;
    assert!(matches!(refused, Ok(Promise::No { .. })), "{refused:?}");
    match records.find(tx).await.unwrap() {
        Lookup::Promised { record, .. } => assert_eq!(record, "other"),
        found => panic!("{found:?}"),
    }
}

/// Makes three promises, and lists the open ones. Simulates a crash between the commit of the first promise
/// and the deletion of its record, and the loss of the second promise's record.
async fn list_open_promises(
    world: &World,
    service: &impl ResourceManager,
    operation: impl Fn(i32) -> Bytes,
    are_old: &str,
) {
    let journal = journal_of(service).await;
    for (number, seat) in [(1, 1), (2, 2), (3, 3)] {
        let tx = transaction(number);
        let prepared = service.prepare(tx, operation(seat)).await.unwrap();
        assert!(matches!(prepared, Preparation::Yes { .. }), "{prepared:?}");
        let promised = journal.promise(tx, RequestHash::NONE, "record".into()).await;
        assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    }
    service.commit(transaction(1), Bytes::new()).await.unwrap();
    let lose = format!(
        "delete from unanimo_promises where transaction = '{}'",
        transaction(2)
    );
    world.run(&lose).await;
    world.wait_until(are_old).await;
    assert_eq!(journal.open_promises().await.unwrap(), [transaction(3)]);
    let left = format!(
        "select count(*) = 1 and bool_and(transaction = '{}') from unanimo_promises",
        transaction(3)
    );
    let left = world.client.query_one(&left, &[]).await.unwrap();
    assert!(left.get::<_, bool>(0), "expected only the open promise's record");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_prepared_transactions_with_a_record_are_listed() {
    let world = World::new("open_prepared").await;
    let mut options = world.options();
    options.shares_journal = true;
    let service = world.preparing_with(options).await;
    let are_old = "select bool_and(prepared < now() - interval '2 seconds') from pg_prepared_xacts \
                   where starts_with(gid, 'unanimo/test/open_prepared/')";
    list_open_promises(&world, &service, take_seat, are_old).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_reservations_with_a_record_are_listed() {
    let world = World::new("open_reserved").await;
    let mut options = world.options();
    options.shares_journal = true;
    let service = connect_reserving(options).await;
    service.prepared().await.unwrap();
    let plan = |seat: i32| {
        let insert = format!("insert into seats values ({seat}, 'a')");
        Script::of_methods([&[&insert], &[], &[]]).bytes()
    };
    let are_old = "select bool_and(reserved < now() - interval '2 seconds') from unanimo_reservations";
    list_open_promises(&world, &service, plan, are_old).await;

    let step_clock_back = "update unanimo_reservations set reserved = reserved + interval '3 hours'";
    world.run(step_clock_back).await;
    assert_eq!(
        journal_of(&service).await.open_promises().await.unwrap(),
        [transaction(3)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_of_operations_do_not_lock_out_records() {
    let world = World::new("no_slot").await;
    let role =
        "create role no_slot login; grant all on schema no_slot to no_slot; grant all on seats to no_slot";
    world.run(role).await;
    let mut options = world.options();
    (options.url, options.shares_journal) = (options.url.replace("postgres@", "no_slot@"), true);
    let postgres = world.preparing_with(options).await;
    let journal = journal_of(&postgres).await;
    let promise = |number| journal.promise(transaction(number), RequestHash::NONE, "record".into());
    for (number, seat) in [(1, 1), (2, 2)] {
        postgres
            .prepare(transaction(number), take_seat(seat))
            .await
            .unwrap();
    }
    let limit = "alter role no_slot connection limit 0";
    world.run(limit).await;
    let promised = promise(1).await;
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");

    let close = "select pg_terminate_backend(pid, 60000) from pg_stat_activity \
                 where usename = 'no_slot' and starts_with(query, 'with journal as')";
    world.run(close).await;
    let branch =
        "select pid from pg_stat_activity where usename = 'no_slot' and state = 'idle in transaction'";
    let branch: i32 = world.client.query_one(branch, &[]).await.unwrap().get(0);
    let promised = promise(2).await;
    assert!(matches!(promised, Ok(Promise::No { .. })), "{promised:?}");
    let is_closed = format!("select count(*) = 0 from pg_stat_activity where pid = {branch}");
    world.wait_until(&is_closed).await;
}

/// A session that waits for a synchronous standby outlives its connection.
#[tokio::test(flavor = "multi_thread")]
async fn retries_add_no_sessions_while_a_synchronous_standby_is_down() {
    let settings = [("max_prepared_transactions", "400")];
    let server = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let world = World::at(&server.url("postgres"), "no_standby").await;
    // Shifts the participant's `now()` a minute ahead, so that any session that waits for the standby counts
    // as stalled.
    let clock = "create function no_standby.now() returns timestamptz language sql \
                 as $$ select pg_catalog.now() + interval '1 minute' $$";
    world.run(clock).await;
    let mut options = world.options();
    options.url = options.url.replace("no_standby", "no_standby%2Cpg_catalog");
    (options.shares_journal, options.finishing_connections) = (true, 1);
    let postgres = world.preparing_with(options).await;
    let journal = journal_of(&postgres).await;
    let waiting =
        |count: u32| format!("select count(*) = {count} from pg_stat_activity where wait_event = 'SyncRep'");
    let [none, one, two] = [0, 1, 2].map(waiting);
    let standby = AbsentStandby::require(&world.url).await;
    // Dropping the call discards its connection, as a timeout does.
    tokio::select! {
        synced = journal.sync() => panic!("the commit did not wait for the standby: {synced:?}"),
        () = world.wait_until(&one) => {}
    }
    let error = tokio::select! {
        synced = journal.sync() => synced.unwrap_err().to_string(),
        () = world.wait_until(&two) => panic!("the retry has added a session"),
    };
    assert!(error.contains("synchronous standby"), "{error}");
    standby.remove().await;
    world.wait_until(&none).await;
    journal.sync().await.unwrap();
}

#[tokio::test]
async fn a_repeated_prepare_of_a_promise_needs_no_connection_for_operations() {
    let world = World::new("queued_duplicate").await;
    let mut options = world.options();
    (options.shares_journal, options.connections) = (true, 1);
    let promising = world.preparing_with(options.clone()).await;
    let exhausted = world.preparing_with(options).await;
    let journal = journal_of(&promising).await;
    promising.prepare(transaction(1), take_seat(1)).await.unwrap();
    exhausted.prepare(transaction(2), take_seat(2)).await.unwrap();
    let mut queued = pin!(exhausted.prepare(transaction(3), take_seat(3)));
    let duplicate = exhausted.prepare(transaction(1), take_seat(1));
    let promise = journal.promise(transaction(1), RequestHash::NONE, "record".into());
    let (duplicate, promise) = tokio::select! {
        vote = &mut queued => panic!("an unpromised operation has left the queue: {vote:?}"),
        both = join(duplicate, promise) => both,
    };
    assert!(matches!(promise, Ok(Promise::Yes(_))), "{promise:?}");
    let error = duplicate.unwrap_err().to_string();
    assert!(error.contains("another process"), "{error}");
    exhausted.abort(transaction(2), None).await.unwrap();
    assert!(matches!(queued.await, Ok(Preparation::Yes { .. })));
    exhausted.abort(transaction(1), Some(Bytes::new())).await.unwrap();
}

#[tokio::test]
async fn a_lookup_reads_the_servers_locks_only_for_a_locked_branch() {
    let world = World::new("lock_probe").await;
    let count_reads = "create sequence reads;
        create function read_locks() returns setof pg_catalog.pg_locks language sql
        as $$ select nextval('reads'); select * from pg_catalog.pg_locks $$;
        create view lock_probe.pg_locks as select * from read_locks()";
    world.run(count_reads).await;
    let mut options = world.options();
    // With this search path the view hides that of the catalog.
    options.url = options.url.replace("lock_probe", "lock_probe,pg_catalog");
    options.shares_journal = true;
    let service = world.preparing_with(options).await;
    let journal = journal_of(&service).await;
    let is_read = async || {
        let row = world.client.query_one("select is_called from reads", &[]).await;
        row.unwrap().get::<_, bool>(0)
    };
    assert_eq!(journal.find(transaction(1)).await.unwrap(), Lookup::Nothing);
    // For a record without a prepared transaction, the lookup runs the full query.
    let record = format!(
        "insert into unanimo_promises values ('test/lock_probe', '{}', 0, '')",
        transaction(2)
    );
    world.run(&record).await;
    let found = journal.find(transaction(2)).await;
    assert!(matches!(found, Ok(Lookup::Unprepared { .. })), "{found:?}");
    assert!(!is_read().await);
    journal.lock(transaction(1)).await.unwrap();
    assert_eq!(
        journal.find(transaction(1)).await.unwrap(),
        Lookup::Held { by: None }
    );
    assert!(is_read().await);
}

#[tokio::test]
async fn blocked_lookups_leave_connections_for_commits() {
    let world = World::new("bulkhead").await;
    let mut options = world.options();
    (options.shares_journal, options.finishing_connections) = (true, 2);
    let service = world.preparing_with(options).await;
    let journal = journal_of(&service).await;
    service.prepare(transaction(1), take_seat(1)).await.unwrap();
    let promise = journal.promise(transaction(1), RequestHash::NONE, "record".into());
    assert!(matches!(promise.await, Ok(Promise::Yes(_))));
    let block = "begin; lock table unanimo_participants";
    world.run(block).await;
    let committing = async {
        // The first query of a lookup does not block, so an earlier commit would get a connection even
        // without the bulkhead.
        let is_blocked = "select exists (select from pg_locks where relation = 'unanimo_participants'::regclass and not granted)";
        world.wait_until(is_blocked).await;
        service.commit(transaction(1), Bytes::new()).await
    };
    tokio::select! {
        biased;
        (found, ..) = select_all((2..9).map(|number| journal.find(transaction(number)))) => panic!("a lookup ended first: {found:?}"),
        committed = committing => committed.unwrap(),
    };
}

#[tokio::test]
async fn concurrent_syncs_share_a_forced_write() {
    let world = World::new("shared_syncs").await;
    let mut options = world.options();
    options.shares_journal = true;
    let journal = journal_of(&world.preparing_with(options).await).await;
    let synced = join_all((0..5).map(async |_| journal.sync().await.unwrap().position.0)).await;
    assert_eq!(synced, [1, 2, 2, 2, 2]);
}

#[tokio::test]
async fn a_restored_table_without_buckets_stops_the_process() {
    let world = World::new("lost_buckets").await;
    let mut options = world.options();
    options.shares_journal = true;
    let journal = journal_of(&world.preparing_with(options).await).await;
    let restore = "alter table unanimo_participants drop bucket";
    world.run(restore).await;
    let error = journal.heartbeat("127.0.0.1:1").await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }), "{error}");
    assert!(error.to_string().contains("restart the process"), "{error}");
}

#[tokio::test]
async fn a_journal_without_buckets_is_migrated() {
    let world = World::new("unbucketed").await;
    let create = "create table unanimo_participants (participant text collate \"C\" primary key, generation bigint not null, \
                  position bigint not null, server_run bigint not null, is_confirmed boolean not null, cluster_identity text, \
                  closed_below uuid)";
    world.run(create).await;
    let service = Service::start(&world).await;
    service.book(1).await;
    service.book(2).await;
    assert_eq!(service.journal.sync().await.unwrap().position.0, 3);
    let below = transaction(9);
    service.journal.close_below(below).await.unwrap();
    assert_eq!(service.find(1).await, Lookup::Closed { below });
}

/// The server settles on a plan after five executions, here while the table has a single page.
#[tokio::test]
async fn cached_plans_skip_the_row_versions_that_an_old_snapshot_retains() {
    let world = World::new("old_snapshot").await;
    let dump = connect(&world.url).await;
    let service = Service::start(&world).await;
    let count_blocks = "create table blocks (fetched bigint);
        create function count_blocks() returns trigger language plpgsql as $$ begin
            assert current_setting('jit') = 'off';
            insert into blocks values (tg_argv[0]::int * pg_stat_get_xact_blocks_fetched(tg_relid)); return null; end $$;
        create trigger before_update before update on unanimo_participants execute function count_blocks('-1');
        create trigger after_update after update on unanimo_participants execute function count_blocks('1');
        alter table unanimo_participants set (autovacuum_enabled = off); analyze unanimo_participants";
    world.run(count_blocks).await;
    for seat in 1..=16 {
        service.book(seat).await;
    }
    dump.batch_execute("begin isolation level repeatable read; select 1")
        .await
        .unwrap();
    let add_versions = "set enable_seqscan = off; set jit = off; do $$ begin for step in 1..5000 loop
        update unanimo_participants set position = position + 256, bucket = step
            where participant = 'test/old_snapshot' and bucket = step - 1;
        end loop; end $$; delete from blocks";
    world.run(add_versions).await;
    world
        .wait_until("select max(bucket) = 5000 from unanimo_participants")
        .await;
    service.book(21).await;
    let fetched = world
        .client
        .query_one("select sum(fetched)::int from blocks", &[])
        .await;
    let fetched: i32 = fetched.unwrap().get(0);
    assert!((1..20).contains(&fetched), "{fetched} blocks");
}
