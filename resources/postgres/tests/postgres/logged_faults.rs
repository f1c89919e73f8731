//! SQL errors that reach the service's log.

use std::time::Instant;

use crate::log;
use crate::support::{Plan, Script, TIMEOUT, World, no};

#[tokio::test]
async fn faulty_sql_is_logged_but_a_routine_refusal_is_not() {
    log::start();
    let world = World::new("logged_faults").await;
    let manager = world.start().await;
    let (begun, mut number) = (Instant::now(), 0);
    // Other tests share the rate limit.
    while log::lines(&["statement failed", "dropped_column"]) < 2 {
        assert!(begun.elapsed() < TIMEOUT, "the fault is not logged");
        for statement in [
            "do 'begin raise ''routine refusal''; end'",
            "select dropped_column",
        ] {
            number += 1;
            no(&manager, number, Script::new(&[statement]).bytes()).await;
        }
    }
    assert_eq!(log::lines(&["routine refusal"]), 0);
}

#[tokio::test]
async fn a_fault_in_the_librarys_own_statement_is_logged() {
    log::start();
    let world = World::new("logged_own_faults").await;
    let manager = world.reserving().await;
    let fill = "create function fill() returns trigger language plpgsql as 'begin raise disk_full using message = ''no room''; end';
                create trigger fill before insert on unanimo_reservations execute function fill()";
    world.client.batch_execute(fill).await.unwrap();
    let (begun, mut number) = (Instant::now(), 0);
    while log::lines(&["statement failed", "no room"]) == 0 {
        assert!(begun.elapsed() < TIMEOUT, "the fault is not logged");
        number += 1;
        no(&manager, number, Plan::new([&[]; 3]).bytes()).await;
    }
}
