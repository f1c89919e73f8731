//! The periodic sweep for lost and old promises.

use std::time::{Duration, Instant};

use unanimo_harness::TestMetrics;
use unanimo_participant::{Preparation, ResourceManager as _};

use crate::per_database::metrics::wait_for_metric;
use crate::support::{
    LOSE_CONNECTION, Script, World, abort, commit, connect_preparing, take_lamp, transaction, yes,
};

#[tokio::test]
async fn an_xa_branch_whose_rollback_is_lost_is_reported() {
    let metrics = TestMetrics::start("");
    let world = World::new("xa_reappeared").await;
    let options = world.sweeping_options();
    let manager = world.preparing_with(options).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    let id = &world.xa_ids().await[0];
    abort(&manager, 1, Some(redo)).await;
    world
        .run(&format!(
            "xa start {id}; insert into sold values ('lamp'); xa end {id}; xa prepare {id}"
        ))
        .await;
    wait_for_metric(&metrics, "unanimo_mariadb_reappeared_transactions", |count| {
        count == 1.0
    })
    .await;
}

#[tokio::test]
async fn a_process_that_has_not_started_ends_no_connection_of_the_running_one() {
    let metrics = TestMetrics::start("");
    let world = World::new("not_started").await;
    let options = world.sweeping_options();
    let running = world.preparing_with(options.clone()).await;
    let sell = || Script::new(&["insert into sold values ('lamp')"]).bytes();
    yes(&running, 1, sell()).await;
    let Ok(Preparation::Yes { redo }) = running.prepare(transaction(2), sell()).await else {
        panic!("expected a Yes")
    };
    let (_waiting, since) = (connect_preparing(options).await, Instant::now());
    // Both processes sweep many times in a second.
    wait_for_metric(&metrics, "unanimo_mariadb_oldest_promise_seconds", |age| {
        age > 1.0 && since.elapsed() > Duration::from_secs(1)
    })
    .await;
    let voted = running.vote(transaction(2), redo).await;
    assert!(matches!(voted, Ok(Preparation::Yes { .. })), "{voted:?}");
}

#[tokio::test]
async fn the_sweep_counts_xa_branches_and_aborts_interrupted_ones() {
    let metrics = TestMetrics::start("");
    let world = World::new("xa_exported").await;
    let options = world.sweeping_options();
    let manager = world.preparing_with(options).await;
    yes(
        &manager,
        1,
        Script::new(&["insert into sold values ('lamp')"]).bytes(),
    )
    .await;
    wait_for_metric(&metrics, "unanimo_mariadb_promises", |count| count == 1.0).await;
    let take = "update stock set free = free - 1 where item = 'lamp'";
    let (interrupted, script) = (manager.clone(), Script::new(&[take, "select sleep(600)"]).bytes());
    let called = tokio::spawn(async move { interrupted.prepare(transaction(2), script).await });
    let sleeping = "select count(*) from information_schema.processlist where db = 'xa_exported' and info like 'select sleep%'";
    world.wait_until(sleeping).await;
    called.abort();
    world.wait_until(&format!("select ({sleeping}) = 0")).await;
    yes(&manager, 3, take_lamp()).await;
}

#[tokio::test]
async fn marks_are_deleted_while_an_xa_branch_is_in_doubt() {
    let world = World::new("marks_in_doubt").await;
    let sell = || Script::new(&["insert into sold values ('lamp')"]).bytes();
    let earlier = world.preparing().await;
    commit(&earlier, 1, yes(&earlier, 1, sell()).await).await;
    let manager = world.preparing().await;
    for number in 2..=6 {
        commit(&manager, number, yes(&manager, number, sell()).await).await;
    }
    let in_doubt = yes(&manager, 7, sell()).await;
    let finished: Vec<_> = (2..=6).map(transaction).collect();
    manager.forget(&finished).await.unwrap();
    commit(&manager, 7, in_doubt).await;
    // Ignores placeholder marks, whose `transaction` is shorter than a transaction id.
    let left = "select transaction from unanimo_branches where length(transaction) = 36";
    assert_eq!(world.rows::<String>(left).await, [transaction(7).to_string()]);
}

#[tokio::test]
async fn a_failing_abort_does_not_stop_the_metrics() {
    let metrics = TestMetrics::start("");
    let world = World::new("failing_abort").await;
    let options = world.sweeping_options();
    let manager = world.preparing_with(options).await;
    // An abort ends with a flush, which writes a row outside of any XA branch.
    world
        .run(
            "create trigger refuse before insert on unanimo_branches for each row \
             if @is_branch is null then signal sqlstate '45000'; end if",
        )
        .await;
    let outage = Script::new(&[LOSE_CONNECTION]);
    manager.prepare(transaction(1), outage.bytes()).await.unwrap_err();
    manager.abort(transaction(1), None).await.unwrap_err();
    let redo = yes(&manager, 2, Script::new(&["set @is_branch = 1"]).bytes()).await;
    wait_for_metric(&metrics, "unanimo_mariadb_oldest_promise_seconds", |age| {
        age > 0.1
    })
    .await;
    commit(&manager, 2, redo).await;
}
