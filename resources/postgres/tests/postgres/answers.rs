//! The results in PostgreSQL's separate records, and the causes that only its errors have.

use unanimo_core::RequestHash;
use unanimo_harness::retry_until_ok;
use unanimo_participant::ResourceManager;
use unanimo_participant::shared_journal::{Lookup, Promise};

use crate::per_database::answers::{Answer, connect_answering, named};
use crate::support::{Script, World, journal_of, no, take_seat, transaction};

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
        world.preparing_with(shared(&world)).await,
        world.preparing_with(shared(&world)).await,
    ];
    check_late_record(&world, processes, &take_seat(1)).await;

    let world = World::new("stale_reservation").await;
    let processes = [
        world.reserving_with(shared(&world)).await,
        world.reserving_with(shared(&world)).await,
    ];
    let plan = Script::of_methods([&["insert into seats values (1, 'a')"], &[], &[]]);
    check_late_record(&world, processes, &plan.bytes()).await;
}

#[tokio::test]
async fn a_missing_partition_is_a_failure_although_it_has_the_code_of_a_constraint() {
    let world = World::new("partition").await;
    world
        .run("create table by_month (month int) partition by list (month)")
        .await;
    let manager = connect_answering(world.options()).await;
    manager.prepared().await.unwrap();
    let reason = no(&manager, 1, named("insert into by_month values (1)", Answer::Yes)).await;
    assert_eq!(reason.cause(), unanimo_core::Cause::Failed, "{reason}");
    assert!(reason.contains("23514"), "{reason}");
}
