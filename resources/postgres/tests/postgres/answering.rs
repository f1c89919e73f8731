//! What the suite's tests of answers need of PostgreSQL, and the results in its separate records.

use unanimo_core::RequestHash;
use unanimo_harness::{PostgresServer, fresh_folder, retry_until_ok};
use unanimo_participant::ResourceManager;
use unanimo_participant::shared_journal::{Lookup, Promise};
pub(crate) use unanimo_postgres::{BoxError, Sql};
use unanimo_postgres::{Postgres, PostgresOptions, Reservation, Reservations, Vote};

pub(crate) use crate::driver::execute;
use crate::per_database::answers::{Answer, Named, named};
use crate::support::{Plan, World, journal_of, no, take_seat, transaction};

pub(crate) const PREPARES_WITHOUT_FOLDER: bool = true;
pub(crate) const KEPT_LOCKS: [&str; 2] = ["for update", "for share"];
pub(crate) const STRAY_END_OF_RESERVE: unanimo_core::Cause = unanimo_core::Cause::Failed;
pub(crate) const RAISE: &str = "do $$ begin raise exception 'sold out'; end $$";

/// A server of the test's own, and its URL.
pub(crate) fn start_own_server() -> (PostgresServer, String) {
    let server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "400")]).unwrap();
    let url = server.url("postgres");
    (server, url)
}

pub(crate) async fn connect(options: PostgresOptions) -> Postgres {
    Postgres::connect_with(options).await.unwrap()
}

pub(crate) async fn connect_reserving(options: PostgresOptions) -> Reservations<Answering> {
    connect(options).await.reservation(Answering)
}

pub(crate) struct Answering;

impl Reservation for Answering {
    type Operation = Named;

    async fn reserve(&self, sql: &mut Sql, Named::Work(work): &Named) -> Result<Vote, BoxError> {
        work.run(sql).await
    }

    async fn confirm(&self, _: &mut Sql, _: &Named) -> Result<(), BoxError> {
        Ok(())
    }

    async fn cancel(&self, sql: &mut Sql, _: &Named) -> Result<(), BoxError> {
        execute(sql, "update stock set free = free + 1 where item = 'lamp'").await
    }
}

/// The first run loses its session, and writes its record only after the second run has promised.
async fn check_late_record(world: &World, [first, second]: [impl ResourceManager; 2], operation: &[u8]) {
    let (first_journal, second_journal) = (journal_of(&first).await, journal_of(&second).await);
    let (id, hash) = (transaction(1), RequestHash::NONE);
    first.prepare(id, operation.to_vec().into()).await.unwrap();
    world
        .run("select pg_terminate_backend(pid) from pg_locks where relation = 'seats'::regclass")
        .await;
    retry_until_ok("the branch is unlocked", async || {
        second.prepare(id, operation.to_vec().into()).await
    })
    .await;
    let promised = second_journal.promise(id, hash, "second".into()).await;
    assert!(matches!(promised, Ok(Promise::Yes(_))), "{promised:?}");
    let late = first_journal.promise(id, hash, "first".into()).await;
    assert!(!matches!(late, Ok(Promise::Yes(_))), "{late:?}");
    match first_journal.find(id).await.unwrap() {
        Lookup::Promised { record, .. } => assert_eq!(record, "second"),
        found => panic!("{found:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_late_record_of_lost_work_does_not_replace_that_of_a_promise() {
    let shared = |world: &World| {
        let mut options = world.options();
        options.shares_journal = true;
        options
    };
    let world = World::new("stale_record").await;
    let processes = [
        world.start_with(shared(&world)).await,
        world.start_with(shared(&world)).await,
    ];
    check_late_record(&world, processes, &take_seat(1)).await;

    let world = World::new("stale_reservation").await;
    let processes = [
        world.reserving_with(shared(&world)).await,
        world.reserving_with(shared(&world)).await,
    ];
    let plan = Plan::new([&["insert into seats values (1, 'a')"], &[], &[]]);
    check_late_record(&world, processes, &plan.bytes()).await;
}

#[tokio::test]
async fn a_missing_partition_is_a_failure_although_it_has_the_code_of_a_constraint() {
    let world = World::with_stock("partition").await;
    world
        .run("create table by_month (month int) partition by list (month)")
        .await;
    let manager = connect_reserving(world.options()).await;
    manager.prepared().await.unwrap();
    let reason = no(&manager, 1, named("insert into by_month values (1)", Answer::Yes)).await;
    assert_eq!(reason.cause(), unanimo_core::Cause::Failed, "{reason}");
    assert!(reason.contains("23514"), "{reason}");
}
