//! The periodic sweep for lost and orphaned transactions.

use std::time::Duration;

use unanimo_core::RequestHash;
use unanimo_harness::{PostgresServer, TestMetrics, fresh_folder};
use unanimo_participant::ResourceManager as _;

use crate::interruptions::{IS_WAITING, add_slow_trigger, hold_preparing, resume_preparing};
use crate::journal::start_registered;
use crate::per_database::metrics::wait_for_metric;
use crate::support::{Script, World, commit, take_seat, transaction, vote, yes};

#[tokio::test]
async fn a_prepared_transaction_without_a_record_is_exported() {
    let metrics = TestMetrics::start("");
    let world = World::new("unrecorded").await;
    let options = world.sweeping_options();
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
    world.run(&delete).await;
    let is_one = |count| count == 1.0;
    wait_for_metric(&metrics, "unanimo_postgres_reappeared_transactions", is_one).await;
}

#[tokio::test]
async fn marks_of_earlier_starts_are_deleted_unless_a_commit_may_be_retried() {
    let world = World::new("old_marks").await;
    let earlier = world.preparing().await;
    let finished = yes(&earlier, 1, take_seat(1)).await;
    commit(&earlier, 1, finished).await;
    let unfinished = yes(&earlier, 2, take_seat(2)).await;
    let options = world.sweeping_options();
    let postgres = world.preparing_with(options).await;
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
async fn a_sweep_ends_an_interrupted_call_and_nothing_else() {
    let metrics = TestMetrics::start("");
    let world = World::new("sweeps").await;
    add_slow_trigger(&world).await;
    let options = world.sweeping_options();
    let earlier = world.preparing().await;
    yes(&earlier, 1, take_seat(1)).await;
    let postgres = world.preparing_with(options).await;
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
    world.run(&reappeared).await;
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
    world.run(user).await;
    let mut options = world.options();
    options.url = options.url.replace("postgres@", "service@");
    options.sweep_pause = Duration::from_millis(10);
    let postgres = world.preparing_with(options).await;
    let revoke = "revoke execute on function pg_terminate_backend from public";
    world.run(revoke).await;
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
