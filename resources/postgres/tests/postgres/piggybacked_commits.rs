//! Commits that share the round trip of another branch's `begin`. The clock is frozen, so that the tests choose how long operations take.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use local_processes::PostgresServer;
use tokio::join;
use tokio::time::{Instant, advance, pause, resume};
use unanimo_core::RequestHash;
use unanimo_participant::database::yield_to_ready_tasks;
use unanimo_participant::shared_journal::{Promise, SharedJournal};
use unanimo_participant::{Bytes, Preparation, ResourceManager as _};
use unanimo_postgres::{Postgres, PostgresOptions};

use crate::absent_standby::AbsentStandby;
use crate::early_records::{freeze_clock, wait_until};
use crate::faulty_proxy::through_proxy;
use crate::support::{HANG, Script, World, fresh_folder, journal_of, transaction};

/// An operation of this duration is slow compared with a `PREPARE TRANSACTION`, which takes no time here.
const SLOW: Duration = Duration::from_millis(1);

/// Only a piggybacked commit follows the empty name of a statement.
const PIGGYBACK: &[u8] = b"\0commit prepared";

/// A process without a data folder, with one connection for operations. Transaction `n` takes seat `n`.
struct Service {
    postgres: Postgres,
    journal: Arc<dyn SharedJournal>,
}

impl Service {
    async fn start(world: &World, mut options: PostgresOptions) -> Self {
        (options.shares_journal, options.connections) = (true, 1);
        let postgres = world.start_with(options).await;
        let journal = journal_of(&postgres).await;
        Self { postgres, journal }
    }

    /// Runs an operation whose first request is `first`, followed by the insert of its seat.
    async fn run(&self, seat: u64, first: &str) {
        let script = Script::new(&[first, &format!("insert into seats values ({seat})")]);
        let vote = self.postgres.prepare(transaction(seat), script.bytes()).await;
        assert!(matches!(vote, Ok(Preparation::Yes { .. })), "{vote:?}");
    }

    async fn promise_after(&self, seat: u64, duration: Duration) {
        advance(duration).await;
        let vote = self
            .journal
            .promise(transaction(seat), RequestHash::NONE, "late".into())
            .await;
        assert!(matches!(vote, Ok(Promise::Yes(_))), "{vote:?}");
    }

    async fn commit(&self, seat: u64) {
        self.postgres
            .commit(transaction(seat), Bytes::new())
            .await
            .unwrap();
    }

    /// Promises seat 1, so that its commit may be piggybacked.
    async fn promise_first_seat(&self) {
        self.run(1, "select").await;
        self.promise_after(1, SLOW).await;
    }
}

/// Ends the wait of a commit in this task for its reply, once that commit has finished its offer.
async fn time_out_reply() {
    yield_to_ready_tasks().await;
    advance(Duration::from_millis(501)).await;
}

/// Whether the last statement of a session is the commit of this seat. A piggybacked commit is never the last one.
async fn was_committed_separately(world: &World, seat: u64) -> bool {
    let query = "select exists (select from pg_stat_activity where query like $1)";
    let commit = format!("commit prepared '%/{}/{}/%", world.name, transaction(seat));
    world.client.query_one(query, &[&commit]).await.unwrap().get(0)
}

#[tokio::test]
async fn only_the_commit_of_a_slow_operation_is_piggybacked() {
    let world = World::new("piggyback_slow").await;
    let (service, _clock) = (Service::start(&world, world.options()).await, freeze_clock());
    service.run(1, "select").await;
    for (seat, duration) in [(1, SLOW), (2, Duration::ZERO), (3, SLOW)] {
        service.promise_after(seat, duration).await;
        join!(biased; service.commit(seat), service.run(seat + 1, "select"));
        assert_eq!(
            was_committed_separately(&world, seat).await,
            duration != SLOW,
            "{seat}"
        );
    }
    assert_eq!(world.taken().await, [1, 2, 3]);
}

#[tokio::test]
async fn a_commit_does_not_wait_for_an_operation_without_a_statement() {
    let world = World::new("piggyback_silent").await;
    let (service, _clock) = (Service::start(&world, world.options()).await, freeze_clock());
    service.promise_first_seat().await;
    let begun = Instant::now();
    tokio::select! {
        biased;
        () = service.commit(1) => assert!(was_committed_separately(&world, 1).await),
        () = service.run(2, HANG) => unreachable!("the operation hangs"),
    }
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test]
async fn a_commit_takes_effect_and_returns_while_its_carrier_waits_for_a_lock() {
    let world = World::new("piggyback_blocked").await;
    let (service, _clock) = (Service::start(&world, world.options()).await, freeze_clock());
    service.promise_first_seat().await;
    let lock = "select pg_advisory_lock('seats'::regclass::oid::bigint)";
    world.client.batch_execute(lock).await.unwrap();
    let committing = async {
        let timing_out = async {
            wait_until(&world, "select exists (table seats)").await;
            time_out_reply().await;
        };
        join!(biased; service.commit(1), timing_out);
        assert!(!was_committed_separately(&world, 1).await);
        // A repeated commit would have rewritten the mark.
        let is_original = "select marks.xmin = seats.xmin from unanimo_marks marks, seats";
        assert!(
            world
                .client
                .query_one(is_original, &[])
                .await
                .unwrap()
                .get::<_, bool>(0)
        );
        world
            .client
            .batch_execute("select pg_advisory_unlock_all()")
            .await
            .unwrap();
    };
    join!(biased; committing, service.run(2, lock));
}

#[tokio::test]
async fn a_commit_on_a_hung_connection_is_repeated() {
    let world = World::new("piggyback_hung").await;
    let (options, faults) = through_proxy(&world).await;
    let (service, _clock) = (Service::start(&world, options).await, freeze_clock());
    service.promise_first_seat().await;
    faults.delayed.send_replace(Some(PIGGYBACK));
    let committing = async {
        let timing_out = async {
            assert!(world.taken().await.is_empty());
            time_out_reply().await;
        };
        join!(biased; service.commit(1), timing_out);
        assert!(was_committed_separately(&world, 1).await);
        assert!(faults.has_delayed.load(Ordering::Relaxed));
        // The late commit fails, and the carrier runs again.
        resume();
        faults.delayed.send_replace(None);
    };
    join!(biased; committing, service.run(2, "select"));
    assert_eq!(world.taken().await, [1]);
}

#[tokio::test]
async fn a_refused_commit_is_repeated_and_pauses_piggybacking() {
    let world = World::new("piggyback_refused").await;
    let role = "create role piggyback_tenant; grant usage on schema piggyback_refused to piggyback_tenant; \
                grant insert on seats to piggyback_tenant; create sequence runs";
    world.client.batch_execute(role).await.unwrap();
    let (service, _clock) = (Service::start(&world, world.options()).await, freeze_clock());
    // The session keeps this role, which may not commit the promise.
    service.run(1, "set role piggyback_tenant").await;
    service.promise_after(1, SLOW).await;
    let committing = async {
        service.commit(1).await;
        // The kill of the carrier's session needs timers.
        resume();
    };
    join!(biased; committing, service.run(2, "select nextval('runs')"));
    pause();
    // The second run of seat 2 has not deferred its `begin`, so only seat 3 is eligible.
    service.promise_after(2, SLOW).await;
    service.commit(2).await;
    service.run(3, "select").await;
    service.promise_after(3, SLOW).await;
    join!(biased; service.commit(3), service.run(4, "select"));
    assert!(was_committed_separately(&world, 3).await);
    assert_eq!(world.taken().await, [1, 2, 3]);
    let runs = world.client.query_one("select last_value from runs", &[]).await;
    assert_eq!(runs.unwrap().get::<_, i64>(0), 1);
}

#[tokio::test]
async fn a_commit_that_waits_for_a_standby_does_not_fail() {
    let server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "20")]).unwrap();
    let world = World::at(&server.url("postgres"), "piggyback_standby").await;
    let service = Service::start(&world, world.options()).await;
    let standby = AbsentStandby::require(&world.url).await;
    let _clock = freeze_clock();
    service.run(1, "set local synchronous_commit = local").await;
    service.promise_after(1, SLOW).await;
    let waiting = async {
        wait_until(
            &world,
            "select exists (select from pg_stat_activity where wait_event = 'SyncRep')",
        )
        .await;
        time_out_reply().await;
        let is_refused = "select exists (select from pg_stat_activity where state = 'idle' and query like 'commit prepared%')";
        wait_until(&world, is_refused).await;
        standby.remove().await;
    };
    join!(biased; service.commit(1), service.run(2, "select"), waiting);
    assert_eq!(world.taken().await, [1]);
}
