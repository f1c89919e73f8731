//! The periodic sweep for lost and old promises.

use std::time::{Duration, Instant};

use unanimo_harness::TestMetrics;
use unanimo_participant::{Preparation, ResourceManager as _};

use crate::per_database::metrics::{wait_for_metric, wait_for_metrics};
use crate::support::{
    LOSE_CONNECTION, Script, World, abort, commit, open_xa, start_server, take_lamp, transaction, xa_id, yes,
};

#[tokio::test]
async fn promise_age_and_lost_promises_are_exported() {
    let metrics = TestMetrics::start("");
    let world = World::new("exported").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let manager = world.reserving_with(options).await;
    let lost = yes(&manager, 1, take_lamp()).await;
    let redo = yes(&manager, 2, take_lamp()).await;
    wait_for_metric(&metrics, "unanimo_mariadb_promises", |count| count == 2.0).await;
    wait_for_metric(&metrics, "unanimo_mariadb_oldest_promise_seconds", |age| {
        age > 1.0
    })
    .await;
    // A committed promise is not reported as lost.
    commit(&manager, 2, redo).await;
    wait_for_metrics(
        &metrics,
        [
            ("unanimo_mariadb_promises", 1.0),
            ("unanimo_mariadb_lost_promises", 0.0),
        ],
    )
    .await;
    world.run("delete from unanimo_branches where commits = 0").await;
    wait_for_metric(&metrics, "unanimo_mariadb_lost_promises", |lost| lost == 1.0).await;
    // After a failed commit the participant reports the branch, until an operator has settled it.
    manager.commit(transaction(1), lost).await.unwrap_err();
    yes(&manager, 3, take_lamp()).await;
    wait_for_metrics(
        &metrics,
        [
            ("unanimo_mariadb_promises", 1.0),
            ("unanimo_mariadb_lost_promises", 0.0),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_reservation_whose_cancel_is_lost_is_reported() {
    let metrics = TestMetrics::start("");
    let world = World::new("reappeared").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let manager = world.reserving_with(options).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    let gauges = |reappeared| {
        [
            ("unanimo_mariadb_promises", 1.0),
            ("unanimo_mariadb_reappeared_transactions", reappeared),
        ]
    };
    wait_for_metrics(&metrics, gauges(0.0)).await;
    world
        .run("create table replica as select * from unanimo_branches")
        .await;
    abort(&manager, 1, Some(redo)).await;
    world
        .run("insert into unanimo_branches select * from replica")
        .await;
    wait_for_metrics(&metrics, gauges(1.0)).await;
}

#[tokio::test]
async fn an_xa_branch_whose_rollback_is_lost_is_reported() {
    let metrics = TestMetrics::start("");
    let server = start_server(&[]);
    let world = World::at(&server.url(""), "reappeared").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let manager = world.xa_with(options).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    let id = xa_id(&world.rows("xa recover").await[0]);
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
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let running = world.xa_with(options.clone()).await;
    let sell = || Script::new(&["insert into sold values ('lamp')"]).bytes();
    yes(&running, 1, sell()).await;
    let Ok(Preparation::Yes { redo }) = running.prepare(transaction(2), sell()).await else {
        panic!("expected a Yes")
    };
    let (_waiting, since) = (open_xa(options).await, Instant::now());
    // Both processes sweep many times in a second.
    wait_for_metric(&metrics, "unanimo_mariadb_oldest_promise_seconds", |age| {
        age > 1.0 && since.elapsed() > Duration::from_secs(1)
    })
    .await;
    let voted = running.vote(transaction(2), redo).await;
    assert!(matches!(voted, Ok(Preparation::Yes { .. })), "{voted:?}");
}

#[tokio::test]
async fn a_new_promise_with_an_old_id_is_not_reported_as_old() {
    let metrics = TestMetrics::start("");
    let world = World::new("old_id_age").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let manager = world.reserving_with(options).await;
    let begun = Instant::now();
    // The transaction ids in these tests have timestamps that are years old.
    yes(&manager, 1, take_lamp()).await;
    wait_for_metric(&metrics, "unanimo_mariadb_oldest_promise_seconds", |age| {
        age > 0.0 && age <= begun.elapsed().as_secs_f64()
    })
    .await;
}

#[tokio::test]
async fn the_sweep_counts_xa_branches_and_aborts_interrupted_ones() {
    let metrics = TestMetrics::start("");
    let world = World::new("xa_exported").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let manager = world.xa_with(options).await;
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
async fn marks_are_deleted_unless_a_commit_may_be_retried() {
    let world = World::new("old_marks").await;
    let earlier = world.reserving().await;
    let finished = yes(&earlier, 1, take_lamp()).await;
    commit(&earlier, 1, finished).await;
    let unfinished = yes(&earlier, 2, take_lamp()).await;
    let manager = world.reserving().await;
    manager.restore(transaction(2), unfinished.clone()).await.unwrap();
    commit(&manager, 2, unfinished.clone()).await;
    let undecided = yes(&manager, 3, take_lamp()).await;
    // A participant calls this once the cluster has confirmed its journal.
    manager.forget(&[]).await.unwrap();
    let left = "select transaction from unanimo_branches order by transaction";
    let kept = [2, 3].map(|number| transaction(number).to_string());
    assert_eq!(world.rows::<String>(left).await, kept);
    commit(&manager, 2, unfinished).await;
    manager.forget(&[transaction(2), transaction(3)]).await.unwrap();
    assert_eq!(world.rows::<String>(left).await, kept[1..]);
    commit(&manager, 3, undecided).await;
    assert_eq!(world.lamps().await, (17, 3));
}

#[tokio::test]
async fn marks_are_deleted_while_an_xa_branch_is_in_doubt() {
    let world = World::new("marks_in_doubt").await;
    let sell = || Script::new(&["insert into sold values ('lamp')"]).bytes();
    let earlier = world.xa().await;
    commit(&earlier, 1, yes(&earlier, 1, sell()).await).await;
    let manager = world.xa().await;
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
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let manager = world.xa_with(options).await;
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

#[tokio::test]
async fn failed_sweeps_are_counted() {
    let metrics = TestMetrics::start("");
    let world = World::new("failed_sweeps").await;
    let mut options = world.options();
    options.sweep_pause = Duration::from_millis(10);
    let manager = world.reserving_with(options).await;
    manager.prepared().await.unwrap();
    let name = "unanimo_mariadb_failed_sweeps_total";
    yes(&manager, 1, take_lamp()).await;
    wait_for_metrics(&metrics, [("unanimo_mariadb_promises", 1.0), (name, 0.0)]).await;
    world.run("drop table unanimo_branches").await;
    wait_for_metric(&metrics, name, |count| count > 0.0).await;
}
