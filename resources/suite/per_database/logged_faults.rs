//! SQL errors that reach the service's log or an initiator.

use std::time::Instant;

use unanimo_core::error_chain;
use unanimo_harness::Log;
use unanimo_harness::mistakes::{self, SECRET};
use unanimo_participant::ResourceManager;

use crate::admin::{DIALECT, MARKS};
use crate::dialect::{RESERVATIONS, raise};
use crate::suite::support::{TIMEOUT, World, no, operation, plan, take_lamp, transaction, yes};

async fn assert_only_faults_are_logged(manager: &impl ResourceManager, column: &str) {
    let log = Log::of_process();
    let (begun, mut number) = (Instant::now(), 0);
    // Other tests share the rate limit.
    while log.count(&["statement failed", column]) < 2 {
        assert!(begun.elapsed() < TIMEOUT, "the fault is not logged");
        for statement in [raise("routine refusal"), format!("select {column}")] {
            number += 1;
            no(manager, number, operation(&[&statement])).await;
        }
    }
    assert_eq!(log.count(&["routine refusal"]), 0);
}

#[tokio::test]
async fn faulty_sql_is_logged_but_a_routine_refusal_is_not() {
    let world = World::new("logged_faults").await;
    assert_only_faults_are_logged(&world.preparing().await, "dropped_column").await;
    assert_only_faults_are_logged(&world.reserving().await, "renamed_column").await;
}

async fn assert_full_disk_is_logged(world: &World, manager: &impl ResourceManager, table: &str) {
    let (log, text) = (Log::of_process(), format!("no room for {}", world.name));
    world.fill_disk(table, &text).await;
    let (begun, mut number) = (Instant::now(), 0);
    while log.count(&["statement failed", &text]) == 0 {
        assert!(begun.elapsed() < TIMEOUT, "not logged: {text}");
        number += 1;
        no(manager, number, take_lamp()).await;
    }
}

#[tokio::test]
async fn a_fault_in_the_librarys_own_statement_is_logged() {
    let world = World::new("logged_reservations").await;
    assert_full_disk_is_logged(&world, &world.reserving().await, RESERVATIONS).await;
    let world = World::new("logged_marks").await;
    assert_full_disk_is_logged(&world, &world.preparing().await, MARKS).await;
}

#[tokio::test]
async fn an_error_quotes_no_data_of_a_row() {
    let world = World::new("quoted_rows").await;
    world.run(&mistakes::set_up(DIALECT, &world.name)).await;
    let mut other = world.options();
    other.participant = "quoted_prepared".parse().unwrap();
    let (reserving, preparing) = (world.reserving().await, world.preparing_with(other).await);
    for (number, (statement, name)) in (1..).zip(mistakes::refused_rows(DIALECT)) {
        let redo = yes(&reserving, number, plan([&[], &[statement], &[]])).await;
        for error in [
            no(&reserving, 9, operation(&[statement])).await.to_string(),
            no(&preparing, 9, operation(&[statement])).await.to_string(),
            error_chain(&reserving.commit(transaction(number), redo).await.unwrap_err()),
        ] {
            assert!(error.contains(name) && !error.contains(SECRET), "{error}");
        }
    }
}
