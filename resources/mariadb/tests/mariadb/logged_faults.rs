//! SQL errors that reach the service's log or an initiator.

use std::time::Instant;

use unanimo_harness::Log;
use unanimo_harness::mistakes::{self, SECRET};
use unanimo_mariadb::MariaDbOptions;
use unanimo_participant::ResourceManager;
use unanimo_sql::Dialect;

use crate::support::{Script, TIMEOUT, World, no, take_lamp, transaction, yes};

#[tokio::test]
async fn faulty_sql_is_logged_but_a_routine_refusal_is_not() {
    let log = Log::of_process();
    let world = World::new("logged_faults").await;
    let manager = world.reserving().await;
    let (begun, mut number) = (Instant::now(), 0);
    // Other tests share the rate limit.
    while log.count(&["statement failed", "dropped_column"]) < 2 {
        assert!(begun.elapsed() < TIMEOUT, "the fault is not logged");
        for statement in [
            "signal sqlstate '45000' set message_text = 'routine refusal'",
            "select dropped_column",
        ] {
            number += 1;
            no(&manager, number, Script::new(&[statement]).bytes()).await;
        }
    }
    assert_eq!(log.count(&["routine refusal"]), 0);
}

#[tokio::test]
async fn a_fault_in_the_librarys_own_statement_is_logged() {
    async fn assert_logged(world: &World, manager: &impl ResourceManager, text: &str) {
        let log = Log::of_process();
        let signal = format!("signal sqlstate 'HY000' set mysql_errno = 1021, message_text = '{text}'");
        world
            .run(&format!(
                "create trigger fill before insert on unanimo_branches for each row {signal}"
            ))
            .await;
        let (begun, mut number) = (Instant::now(), 0);
        while log.count(&["statement failed", text]) == 0 {
            assert!(begun.elapsed() < TIMEOUT, "not logged: {text}");
            number += 1;
            no(manager, number, take_lamp()).await;
        }
    }
    let world = World::new("logged_own_faults").await;
    assert_logged(&world, &world.reserving().await, "no room for a reservation").await;
    let world = World::new("logged_own_faults_xa").await;
    assert_logged(&world, &world.xa().await, "no room for a mark").await;
}

#[tokio::test]
async fn an_error_quotes_no_data_of_a_row() {
    let world = World::new("quoted_rows").await;
    world.run(&mistakes::set_up(Dialect::MariaDb, &world.name)).await;
    let other = MariaDbOptions {
        participant: "quoted_xa".parse().unwrap(),
        ..world.options()
    };
    let (reserving, xa) = (world.reserving().await, world.xa_with(other).await);
    for (number, (statement, name)) in (1..).zip(mistakes::refused_rows(Dialect::MariaDb)) {
        let (script, confirm) = (Script::new(&[statement]), vec![statement.to_owned()]);
        let redo = yes(
            &reserving,
            number,
            Script {
                confirm,
                ..Script::default()
            }
            .bytes(),
        )
        .await;
        for error in [
            no(&reserving, 9, script.bytes()).await.to_string(),
            no(&xa, 9, script.bytes()).await.to_string(),
            unanimo_core::error_chain(&reserving.commit(transaction(number), redo).await.unwrap_err()),
        ] {
            assert!(error.contains(name) && !error.contains(SECRET), "{error}");
        }
    }
}
