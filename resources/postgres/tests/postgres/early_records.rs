//! Records that one-shot branches write with their `begin`.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{advance, pause, resume};
use unanimo_core::RequestHash;
use unanimo_participant::shared_journal::{CLOSED, Lookup, Promise, SharedJournal};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager as _};

use crate::driver::Postgres;
use crate::support::{Script, TIMEOUT, World, commit, connect, journal_of, take_seat, transaction};

/// A process without a data folder. Each of its records contains its kind: "early" or "late".
struct Service {
    postgres: Postgres,
    journal: Arc<dyn SharedJournal>,
}

impl Service {
    async fn start(world: &World) -> Self {
        let mut options = world.serializable_options();
        options.shares_journal = true;
        let postgres = world.start_with(options).await;
        let journal = journal_of(&postgres).await;
        Self { postgres, journal }
    }

    async fn run(&self, number: u64, operation: Bytes) -> Result<Preparation, ResourceError> {
        self.journal
            .announce(transaction(number), RequestHash::NONE, &|| "early".into());
        self.postgres.prepare(transaction(number), operation).await
    }

    /// Promises and commits a branch, and returns the record that the promise had.
    async fn finish(&self, number: u64, request: RequestHash) -> Bytes {
        let promised = self
            .journal
            .promise(transaction(number), request, "late".into())
            .await;
        // The clean-up must keep the record of a promise.
        self.journal.open_promises().await.unwrap();
        let found = self.journal.find(transaction(number)).await;
        let (Ok(Promise::Yes(voted)), Ok(Lookup::Promised { witness, record })) = (&promised, &found) else {
            panic!("{promised:?}, {found:?}");
        };
        assert_eq!(voted, witness);
        commit(&self.postgres, number, Bytes::new()).await;
        record.clone()
    }

    async fn book(&self, seat: u8) -> Bytes {
        self.run(seat.into(), take_seat(seat.into())).await.unwrap();
        self.finish(seat.into(), RequestHash::NONE).await
    }

    /// Books this seat with an early record, and the next one with a group commit.
    async fn book_early_and_late(&self, seat: u8) {
        assert_eq!(self.book(seat).await, "early");
        let next = seat + 1;
        self.postgres
            .prepare(transaction(next.into()), take_seat(next.into()))
            .await
            .unwrap();
        assert_eq!(self.finish(next.into(), RequestHash::NONE).await, "late");
    }
}

/// Stops the clock, so that records do not age on a busy machine. A blocking task keeps tokio from advancing it, until the guard is dropped.
pub(crate) fn freeze_clock() -> mpsc::Sender<()> {
    let (guard, dropped) = mpsc::channel();
    tokio::task::spawn_blocking(move || dropped.recv_timeout(5 * TIMEOUT));
    pause();
    guard
}

/// Polls a condition without a timer, because the clock is frozen.
pub(crate) async fn wait_until(world: &World, condition: &str) {
    let begun = std::time::Instant::now();
    while !world
        .client
        .query_one(condition, &[])
        .await
        .unwrap()
        .get::<_, bool>(0)
    {
        assert!(begun.elapsed() < TIMEOUT, "{condition}");
    }
}

#[tokio::test]
async fn a_slow_operation_records_its_promise_again() {
    let world = World::new("early_slow").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    service.run(1, take_seat(1)).await.unwrap();
    advance(Duration::from_millis(11)).await;
    assert_eq!(service.finish(1, RequestHash::NONE).await, "late");
}

/// Deleting the other records would delay a branch that holds row locks.
#[tokio::test]
async fn a_slow_operation_leaves_other_unused_records_to_the_clean_up() {
    let world = World::new("early_own").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    service.run(1, take_seat(1)).await.unwrap();
    service
        .run(2, Script::new(&["select 1 / 0"]).bytes())
        .await
        .unwrap();
    advance(Duration::from_millis(11)).await;
    let promised = service
        .journal
        .promise(transaction(1), RequestHash::NONE, "late".into());
    assert!(matches!(promised.await, Ok(Promise::Yes(_))));
    let unused = service.journal.find(transaction(2)).await;
    assert!(matches!(unused, Ok(Lookup::Unprepared { .. })), "{unused:?}");
}

#[tokio::test]
async fn a_slow_operation_whose_promise_is_refused_leaves_no_record() {
    let world = World::new("early_refused").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    let unpreparable = Script::new(&["insert into seats values (1)", "notify seats"]);
    service.run(1, unpreparable.bytes()).await.unwrap();
    advance(Duration::from_millis(11)).await;
    let refused = service
        .journal
        .promise(transaction(1), RequestHash::NONE, "late".into())
        .await;
    assert!(matches!(refused, Ok(Promise::No { .. })), "{refused:?}");
    assert_eq!(
        service.journal.find(transaction(1)).await.unwrap(),
        Lookup::Nothing
    );
}

#[tokio::test]
async fn a_process_that_leaves_deletes_the_record_of_a_read_only_branch() {
    let service = Service::start(&World::new("early_leave").await).await;
    service.run(1, Script::new(&["select 1"]).bytes()).await.unwrap();
    let vote = service
        .journal
        .promise(transaction(1), RequestHash::NONE, "late".into())
        .await;
    assert_eq!(vote.unwrap(), Promise::ReadOnly);
    assert_ne!(
        service.journal.find(transaction(1)).await.unwrap(),
        Lookup::Nothing
    );
    service.journal.leave().await.unwrap();
    assert_eq!(
        service.journal.find(transaction(1)).await.unwrap(),
        Lookup::Nothing
    );
}

#[tokio::test]
async fn a_branch_with_an_early_record_excludes_other_processes() {
    let world = World::new("early_held").await;
    let (one, other) = (Service::start(&world).await, Service::start(&world).await);
    let late = Service::start(&world).await;
    // These processes send no heartbeats, and must not count as dead after a stall.
    let alive = "update unanimo_processes set seen = now() + interval '1 hour'";
    world.client.batch_execute(alive).await.unwrap();
    let _clock = freeze_clock();
    one.run(1, take_seat(1)).await.unwrap();
    one.postgres
        .prepare(transaction(2), Script::new(&[]).bytes())
        .await
        .unwrap();
    for (process, number) in [(&other, 1), (&late, 2)] {
        process.run(number, take_seat(2)).await.unwrap_err();
        let found = process.journal.find(transaction(number)).await.unwrap();
        assert!(matches!(found, Lookup::Held { .. }), "{found:?}");
    }
    one.postgres.abort(transaction(2), None).await.unwrap();
    assert_eq!(one.journal.find(transaction(2)).await.unwrap(), Lookup::Nothing);
    assert_eq!(one.finish(1, RequestHash::NONE).await, "early");
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test]
async fn an_unused_record_pauses_speculation_until_it_is_deleted() {
    let world = World::new("early_unused").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    let refused = service.run(1, Script::new(&["select 1 / 0"]).bytes()).await;
    assert!(matches!(refused, Ok(Preparation::No { .. })), "{refused:?}");
    assert_eq!(service.book(2).await, "late");
    assert_eq!(
        service.journal.find(transaction(1)).await.unwrap(),
        Lookup::Nothing
    );
    assert_eq!(service.book(3).await, "early");
}

#[tokio::test]
async fn load_pauses_speculation_until_a_whole_interval_is_quiet() {
    let world = World::new("early_load").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    let mut other = connect(&world.url).await;
    let blocking = other.transaction().await.unwrap();
    blocking.batch_execute("lock table seats").await.unwrap();
    let load = (11..=15).map(|number| {
        service
            .postgres
            .prepare(transaction(number), Script::new(&["table seats"]).bytes())
    });
    let announcing = async {
        wait_until(
            &world,
            "select count(*) = 5 from pg_locks where relation = 'seats'::regclass and not granted",
        )
        .await;
        service
            .journal
            .announce(transaction(16), RequestHash::NONE, &|| "early".into());
        // The announcement begins the pause, and each record under load extends it.
        service.journal.open_promises().await.unwrap();
        service
            .run(17, Script::new(&["select pg_current_xact_id()"]).bytes())
            .await
            .unwrap();
        // The group commit lingers on a timer.
        resume();
        let vote = service
            .journal
            .promise(transaction(17), RequestHash::NONE, "late".into())
            .await;
        pause();
        assert!(matches!(vote, Ok(Promise::Yes(_))), "{vote:?}");
        commit(&service.postgres, 17, Bytes::new()).await;
        blocking.commit().await.unwrap();
    };
    tokio::join!(join_all(load), announcing);
    // Each booking ends with a clean-up.
    for (seat, record) in [(1, "late"), (2, "late"), (3, "early")] {
        assert_eq!(service.book(seat).await, record, "{seat}");
    }
}

/// A promoted standby that lacks the record may give the same position to a retry.
#[tokio::test]
async fn an_unused_record_is_not_deleted_in_another_generation() {
    let world = World::new("early_generation").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    service.run(1, take_seat(1)).await.unwrap();
    service.postgres.abort(transaction(1), None).await.unwrap();
    // A new file of the table begins a generation.
    world
        .client
        .batch_execute("vacuum full unanimo_participants")
        .await
        .unwrap();
    journal_of(&service.postgres).await.open_promises().await.unwrap();
    let found = service.journal.find(transaction(1)).await.unwrap();
    assert!(matches!(found, Lookup::Unprepared { .. }), "{found:?}");
}

#[tokio::test]
async fn an_abort_deletes_its_record_before_the_next_generation_begins() {
    let world = World::new("early_abort").await;
    let service = Service::start(&world).await;
    service.run(1, take_seat(1)).await.unwrap();
    let vote = service
        .journal
        .promise(transaction(1), RequestHash::NONE, "late".into())
        .await;
    assert!(matches!(vote, Ok(Promise::Yes(_))), "{vote:?}");
    world
        .client
        .batch_execute("vacuum full unanimo_participants")
        .await
        .unwrap();
    service
        .postgres
        .abort(transaction(1), Some(Bytes::new()))
        .await
        .unwrap();
    let found = journal_of(&service.postgres).await.find(transaction(1)).await;
    assert_eq!(found.unwrap(), Lookup::Nothing);
}

#[tokio::test]
async fn the_record_of_a_crash_or_of_another_request_is_replaced() {
    let world = World::new("early_replaced").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    let left = format!(
        "insert into unanimo_promises values ('test/early_replaced', '{}', 0, 'old')",
        transaction(1)
    );
    world.client.batch_execute(&left).await.unwrap();
    assert_eq!(service.book(1).await, "late");
    service.run(2, take_seat(2)).await.unwrap();
    assert_eq!(service.finish(2, RequestHash::from_bytes([7; 32])).await, "late");
}

#[tokio::test]
async fn a_closed_transaction_gets_no_early_record() {
    let world = World::new("early_closed").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    service.journal.close_below(transaction(2)).await.unwrap();
    service.run(1, take_seat(1)).await.unwrap();
    let refused = service
        .journal
        .promise(transaction(1), RequestHash::NONE, "late".into())
        .await;
    assert_eq!(
        refused.unwrap(),
        Promise::No {
            reason: CLOSED.to_owned()
        }
    );
    assert_eq!(service.book(2).await, "early");
}

#[tokio::test]
async fn an_outdated_generation_gets_no_early_record() {
    let world = World::new("early_outdated").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    world
        .client
        .batch_execute("vacuum full unanimo_participants")
        .await
        .unwrap();
    service.run(1, take_seat(1)).await.unwrap();
    journal_of(&service.postgres).await;
    assert_eq!(service.finish(1, RequestHash::NONE).await, "late");
}

/// The server rechecks the statement's conditions after the wait. A lock that it took twice would fail `PREPARE TRANSACTION`.
#[tokio::test]
async fn an_early_record_waits_for_a_concurrent_journal_update() {
    let world = World::new("early_concurrent").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    let mut other = connect(&world.url).await;
    let changing = other.transaction().await.unwrap();
    let change = "update unanimo_participants set position = position + 256, bucket = bucket + 1 \
                  where is_confirmed returning pg_backend_pid()";
    let process: i32 = changing.query_one(change, &[]).await.unwrap().get(0);
    let waits =
        format!("select exists (select from pg_stat_activity where {process} = any(pg_blocking_pids(pid)))");
    let releasing = async {
        wait_until(&world, &waits).await;
        changing.commit().await.unwrap();
    };
    assert_eq!(tokio::join!(service.book(1), releasing).0, "early");
}

#[tokio::test]
async fn the_operation_keeps_its_isolation_level_and_its_synchronous_commit() {
    let world = World::new("early_settings").await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    let insert = "insert into seats select 1 \
                  where current_setting('transaction_isolation') = 'serializable' and current_setting('synchronous_commit') = 'on'";
    service.run(1, Script::new(&[insert]).bytes()).await.unwrap();
    assert_eq!(service.finish(1, RequestHash::NONE).await, "early");
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test]
async fn a_journal_without_buckets_keeps_working() {
    let world = World::new("early_unbucketed").await;
    let create = "create table unanimo_participants (participant text collate \"C\" primary key, generation bigint not null, \
                  position bigint not null, server_run bigint not null, is_confirmed boolean not null, cluster_identity text, \
                  closed_below uuid)";
    world.client.batch_execute(create).await.unwrap();
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    service.book_early_and_late(1).await;
    assert_eq!(service.journal.sync().await.unwrap().position.0, 3);
    let below = transaction(9);
    service.journal.close_below(below).await.unwrap();
    assert_eq!(
        service.journal.find(transaction(1)).await.unwrap(),
        Lookup::Closed { below }
    );
}

/// The server settles on a plan after five executions, here while the table has a single page.
#[tokio::test]
async fn cached_plans_skip_the_row_versions_that_an_old_snapshot_retains() {
    let world = World::new("early_snapshot").await;
    let dump = connect(&world.url).await;
    let (service, _clock) = (Service::start(&world).await, freeze_clock());
    let count_blocks = "create table blocks (fetched bigint);
        create function count_blocks() returns trigger language plpgsql as $$ begin
            assert current_setting('jit') = 'off';
            insert into blocks values (tg_argv[0]::int * pg_stat_get_xact_blocks_fetched(tg_relid)); return null; end $$;
        create trigger before_update before update on unanimo_participants execute function count_blocks('-1');
        create trigger after_update after update on unanimo_participants execute function count_blocks('1');
        alter table unanimo_participants set (autovacuum_enabled = off); analyze unanimo_participants";
    world.client.batch_execute(count_blocks).await.unwrap();
    for round in 0..8 {
        service.book_early_and_late(2 * round + 1).await;
    }
    dump.batch_execute("begin isolation level repeatable read; select 1")
        .await
        .unwrap();
    let add_versions = "set enable_seqscan = off; set jit = off; do $$ begin for step in 1..5000 loop
        update unanimo_participants set position = position + 256, bucket = step
            where participant = 'test/early_snapshot' and bucket = step - 1;
        end loop; end $$; delete from blocks";
    world.client.batch_execute(add_versions).await.unwrap();
    wait_until(&world, "select max(bucket) = 5000 from unanimo_participants").await;
    service.book_early_and_late(21).await;
    let fetched = world
        .client
        .query_one("select sum(fetched)::int from blocks", &[])
        .await;
    let fetched: i32 = fetched.unwrap().get(0);
    assert!((1..20).contains(&fetched), "{fetched} blocks");
}
