//! The periodic sweep for lost and old promises, and the deletion of marks.

use std::time::{Duration, Instant};

use unanimo_harness::TestMetrics;
use unanimo_participant::ResourceManager;

use super::metrics::{wait_for_metric, wait_for_metrics};
use crate::admin::{METRICS, OLDEST_PROMISE, PROMISES};
use crate::dialect::{Options, RESERVATIONS};
use crate::suite::support::{SELL, World, abort, commit, operation, take_lamp, transaction, yes};

impl World {
    pub(crate) fn sweeping_options(&self) -> Options {
        let mut options = self.options();
        options.sweep_pause = Duration::from_millis(10);
        options
    }
}

/// `lose` removes the only open promise from the database.
async fn check_exported_promises(metrics: &TestMetrics, manager: impl ResourceManager, lose: impl AsyncFn()) {
    let lost_promises = format!("{METRICS}_lost_promises");
    let one_and_none_lost = [(PROMISES, 1.0), (&lost_promises, 0.0)];
    let lost = yes(&manager, 1, operation(&[SELL])).await;
    let redo = yes(&manager, 2, operation(&[SELL])).await;
    wait_for_metric(metrics, PROMISES, |count| count == 2.0).await;
    wait_for_metric(metrics, OLDEST_PROMISE, |age| age > 1.0).await;
    // A committed promise is not reported as lost.
    commit(&manager, 2, redo).await;
    wait_for_metrics(metrics, one_and_none_lost).await;
    lose().await;
    wait_for_metric(metrics, &lost_promises, |lost| lost == 1.0).await;
    // After a failed commit the participant reports the branch, until an operator has settled it.
    manager.commit(transaction(1), lost).await.unwrap_err();
    yes(&manager, 3, operation(&[SELL])).await;
    wait_for_metrics(metrics, one_and_none_lost).await;
}

#[tokio::test]
async fn the_age_and_the_loss_of_a_prepared_transaction_are_exported() {
    let (metrics, world) = (TestMetrics::start(""), World::new("exported").await);
    let manager = world.preparing_with(world.sweeping_options()).await;
    let roll_back = async || {
        world.roll_back_by_hand().await;
    };
    check_exported_promises(&metrics, manager, roll_back).await;
}

#[tokio::test]
async fn the_age_and_the_loss_of_a_reservation_are_exported() {
    let (metrics, world) = (TestMetrics::start(""), World::new("exported_reserving").await);
    let manager = world.reserving_with(world.sweeping_options()).await;
    let delete = format!(
        "delete from {RESERVATIONS} where transaction = '{}'",
        transaction(1)
    );
    check_exported_promises(&metrics, manager, async || world.run(&delete).await).await;
}

#[tokio::test]
async fn a_new_promise_with_an_old_id_is_not_reported_as_old() {
    let (metrics, world) = (TestMetrics::start(""), World::new("old_id_age").await);
    let manager = world.reserving_with(world.sweeping_options()).await;
    let begun = Instant::now();
    // The transaction ids in these tests have timestamps that are years old.
    yes(&manager, 1, take_lamp()).await;
    let is_young = |age| age > 0.0 && age <= begun.elapsed().as_secs_f64();
    wait_for_metric(&metrics, OLDEST_PROMISE, is_young).await;
}

#[tokio::test]
async fn a_reservation_whose_cancel_is_lost_is_reported() {
    let (metrics, world) = (TestMetrics::start(""), World::new("reappeared").await);
    let manager = world.reserving_with(world.sweeping_options()).await;
    let redo = yes(&manager, 1, take_lamp()).await;
    let reappeared = format!("{METRICS}_reappeared_transactions");
    wait_for_metrics(&metrics, [(PROMISES, 1.0), (&reappeared, 0.0)]).await;
    world
        .run(&format!("create table replica as select * from {RESERVATIONS}"))
        .await;
    abort(&manager, 1, Some(redo)).await;
    world
        .run(&format!("insert into {RESERVATIONS} select * from replica"))
        .await;
    wait_for_metrics(&metrics, [(PROMISES, 1.0), (&reappeared, 1.0)]).await;
}

#[tokio::test]
async fn failed_sweeps_are_counted() {
    let (metrics, world) = (TestMetrics::start(""), World::new("failed_sweeps").await);
    let manager = world.reserving_with(world.sweeping_options()).await;
    let failed = format!("{METRICS}_failed_sweeps_total");
    yes(&manager, 1, take_lamp()).await;
    wait_for_metrics(&metrics, [(PROMISES, 1.0), (&failed, 0.0)]).await;
    world.run(&format!("drop table {RESERVATIONS}")).await;
    wait_for_metric(&metrics, &failed, |count| count > 0.0).await;
}

#[tokio::test]
async fn marks_are_deleted_unless_a_confirmation_may_be_retried() {
    let world = World::new("reserved_marks").await;
    let assert_left = async |numbers: &[u64]| {
        let ids: Vec<_> = numbers
            .iter()
            .map(|number| format!("'{}'", transaction(*number)))
            .collect();
        let all = format!("select count(*) from {RESERVATIONS}");
        let listed = format!("{all} where transaction in ({})", ids.join(","));
        let count = i64::try_from(numbers.len()).unwrap();
        assert_eq!(
            [world.number(&all).await, world.number(&listed).await],
            [count; 2]
        );
    };
    // The earlier run finishes the first transaction, and commits the second without finishing it.
    let earlier = world.reserving().await;
    let mut redos = Vec::new();
    for number in 1..=4 {
        redos.push(yes(&earlier, number, take_lamp()).await);
    }
    let commit_at = async |manager, number: u8| {
        commit(manager, number.into(), redos[usize::from(number - 1)].clone()).await;
    };
    commit_at(&earlier, 1).await;
    commit_at(&earlier, 2).await;
    let manager = world.reserving().await;
    for (number, redo) in (2..).zip(&redos[1..3]) {
        manager.restore(transaction(number), redo.clone()).await.unwrap();
    }
    commit_at(&manager, 3).await;
    let undecided = yes(&manager, 5, take_lamp()).await;
    // A participant calls this once the cluster has confirmed its journal.
    manager.forget(&[]).await.unwrap();
    assert_left(&[2, 3, 4, 5]).await;
    for number in 2..=4 {
        commit_at(&manager, number).await;
    }
    manager.forget(&[2, 3, 4, 5].map(transaction)).await.unwrap();
    assert_left(&[5]).await;
    commit(&manager, 5, undecided).await;
    assert_eq!(world.lamps().await, (15, 5));
}
