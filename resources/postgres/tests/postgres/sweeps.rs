//! The periodic sweep for lost and orphaned transactions.

use std::time::Duration;

use unanimo_core::RequestHash;
use unanimo_harness::{PostgresServer, TestMetrics, fresh_folder};
use unanimo_participant::ResourceManager as _;

use crate::driver::Postgres;
use crate::interruptions::{IS_WAITING, add_slow_trigger, hold_preparing, resume_preparing};
use crate::journal::start_registered;
use crate::per_database::metrics::{wait_for_metric, wait_for_metrics};
use crate::reservations::take_lamp;
use crate::support::{Plan, Plans, Script, World, commit, take_seat, transaction, vote, yes};

#[tokio::test]
async fn promise_age_and_lost_promises_are_exported() {
    let metrics = TestMetrics::start("");
    let world = World::new("exported").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let postgres = world.start_with(options).await;
    yes(&postgres, 1, take_seat(1)).await;
    let redo = yes(&postgres, 2, take_seat(2)).await;
    wait_for_metric(&metrics, "unanimo_postgres_prepared_transactions", |count| {
        count == 2.0
    })
    .await;
    wait_for_metric(&metrics, "unanimo_postgres_oldest_prepared_seconds", |age| {
        age > 0.1
    })
    .await;
    // A committed promise is not reported as lost.
    commit(&postgres, 2, redo).await;
    wait_for_metrics(
        &metrics,
        [
            ("unanimo_postgres_prepared_transactions", 1.0),
            ("unanimo_postgres_lost_promises", 0.0),
        ],
    )
    .await;
    let gid = "select gid from pg_prepared_xacts where starts_with(gid, 'unanimo/test/exported/')";
    let gid: String = world.client.query_one(gid, &[]).await.unwrap().get(0);
    let by_hand = format!("rollback prepared '{gid}'");
    world.client.batch_execute(&by_hand).await.unwrap();
    wait_for_metric(&metrics, "unanimo_postgres_lost_promises", |lost| lost == 1.0).await;
}

#[tokio::test]
async fn a_prepared_transaction_without_a_record_is_exported() {
    let metrics = TestMetrics::start("");
    let world = World::new("unrecorded").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let (postgres, journal) = start_registered(&options, "127.0.0.1:1").await;
    for (number, seat) in [(1, 1), (2, 2)] {
        let tx = transaction(number);
        postgres.prepare(tx, take_seat(seat)).await.unwrap();
        let promise = journal.promise(tx, RequestHash::NONE, "record".into());
        promise.await.unwrap();
    }
    let delete = format!(
        "delete from unanimo_promises where transaction = '{}'",
        transaction(1)
    );
    world.client.batch_execute(&delete).await.unwrap();
    let is_one = |count| count == 1.0;
    wait_for_metric(&metrics, "unanimo_postgres_reappeared_transactions", is_one).await;
}

#[tokio::test]
async fn marks_of_earlier_starts_are_deleted_unless_a_commit_may_be_retried() {
    let world = World::new("old_marks").await;
    let earlier = world.start().await;
    let finished = yes(&earlier, 1, take_seat(1)).await;
    commit(&earlier, 1, finished).await;
    let unfinished = yes(&earlier, 2, take_seat(2)).await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let postgres = world.start_with(options).await;
    postgres
        .restore(transaction(2), unfinished.clone())
        .await
        .unwrap();
    commit(&postgres, 2, unfinished.clone()).await;
    // A participant calls this once the cluster has confirmed its journal.
    postgres.forget(&[]).await.unwrap();
    let mark = format!(
        "select count(*) = 0 from unanimo_marks where transaction = '{}'",
        transaction(1)
    );
    world.wait_until(&mark).await;
    commit(&postgres, 2, unfinished).await;
}

#[tokio::test]
async fn marks_are_deleted_unless_a_confirmation_may_be_retried() {
    let world = World::with_stock("reserved_marks").await;
    let earlier = world.reserving().await;
    let mut redos = Vec::new();
    for number in 1..4 {
        redos.push(yes(&earlier, number, take_lamp()).await);
    }
    for (number, redo) in (1..3).zip(&redos) {
        commit(&earlier, number, redo.clone()).await;
    }
    let manager = world.reserving().await;
    manager.restore(transaction(2), redos[1].clone()).await.unwrap();
    manager.forget(&[]).await.unwrap();
    let left = "select array_agg(transaction::text order by transaction) from unanimo_reservations";
    let left: Vec<String> = world.client.query_one(left, &[]).await.unwrap().get(0);
    assert_eq!(left, [2, 3].map(|number| transaction(number).to_string()));
    for (number, redo) in (2..4).zip(&redos[1..]) {
        commit(&manager, number, redo.clone()).await;
    }
    manager.forget(&[transaction(2), transaction(3)]).await.unwrap();
    world
        .wait_until("select not exists (select from unanimo_reservations)")
        .await;
    assert_eq!(world.lamps().await, (17, 3));
}

#[tokio::test]
async fn a_sweep_ends_an_interrupted_call_and_nothing_else() {
    let metrics = TestMetrics::start("");
    let world = World::new("sweeps").await;
    add_slow_trigger(&world).await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let earlier = world.start().await;
    yes(&earlier, 1, take_seat(1)).await;
    let postgres = world.start_with(options).await;
    yes(&postgres, 2, take_seat(2)).await;
    hold_preparing(&world).await;
    let interrupted = postgres.clone();
    let interrupted = tokio::spawn(async move { vote(&interrupted, 3, take_seat(3)).await });
    world.wait_until(IS_WAITING).await;
    interrupted.abort();
    world.wait_until(&format!("select not ({IS_WAITING})")).await;
    resume_preparing(&world).await;
    // Simulates a failover to a standby that has a promise of this run, but not its commit.
    let of_this_start = "select split_part(gid, '/', 5) from pg_prepared_xacts where gid like $1";
    let own = format!("unanimo/test/sweeps/{}/%", transaction(2));
    let incarnation: String = world
        .client
        .query_one(of_this_start, &[&own])
        .await
        .unwrap()
        .get(0);
    let reappeared = format!(
        "begin; insert into seats values (4, 'a'); prepare transaction 'unanimo/test/sweeps/{}/{incarnation}'",
        transaction(4)
    );
    world.client.batch_execute(&reappeared).await.unwrap();
    let is_exported = |value| value == 1.0;
    wait_for_metric(&metrics, "unanimo_postgres_reappeared_transactions", is_exported).await;
    let mut kept = postgres.prepared().await.unwrap();
    kept.sort();
    assert_eq!(kept, [1, 2, 4].map(transaction));
}

#[tokio::test]
async fn a_failing_abort_does_not_stop_the_metrics() {
    let metrics = TestMetrics::start("");
    let server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "400")]).unwrap();
    let world = World::at(&server.url("postgres"), "failing_abort").await;
    let user = "create role service login; grant all on schema failing_abort to service; grant all on seats to service";
    world.client.batch_execute(user).await.unwrap();
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "service@");
    options.sweep_pause = Duration::from_millis(10);
    let postgres = world.start_with(options).await;
    let revoke = "revoke execute on function pg_terminate_backend from public";
    world.client.batch_execute(revoke).await.unwrap();
    let outage = Script::new(&["do $$ begin raise admin_shutdown; end $$"]);
    postgres
        .prepare(transaction(1), outage.bytes())
        .await
        .unwrap_err();
    postgres.abort(transaction(1), None).await.unwrap_err();
    yes(&postgres, 2, take_seat(2)).await;
    wait_for_metric(&metrics, "unanimo_postgres_oldest_prepared_seconds", |age| {
        age > 0.1
    })
    .await;
}

#[tokio::test]
async fn failed_sweeps_are_counted() {
    let metrics = TestMetrics::start("");
    let world = World::new("failed_sweeps").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let manager = Postgres::connect_with(options).await.unwrap().reservation(Plans);
    manager.prepared().await.unwrap();
    let name = "unanimo_postgres_failed_sweeps_total";
    yes(&manager, 1, Plan::new([&[], &[], &[]]).bytes()).await;
    wait_for_metrics(
        &metrics,
        [("unanimo_postgres_prepared_transactions", 1.0), (name, 0.0)],
    )
    .await;
    world
        .client
        .batch_execute("drop table unanimo_reservations")
        .await
        .unwrap();
    wait_for_metric(&metrics, name, |count| count > 0.0).await;
}
