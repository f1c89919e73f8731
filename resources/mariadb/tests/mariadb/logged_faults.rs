//! SQL errors that reach the service's log.

use std::time::Instant;

use crate::log;
use crate::support::{Script, TIMEOUT, World, no};

#[tokio::test]
async fn faulty_sql_is_logged_but_a_routine_refusal_is_not() {
    log::start();
    let world = World::new("logged_faults").await;
    let manager = world.reserving().await;
    let (begun, mut number) = (Instant::now(), 0);
    // Other tests share the rate limit.
    while log::lines(&["statement failed", "dropped_column"]) < 2 {
        assert!(begun.elapsed() < TIMEOUT, "the fault is not logged");
        for statement in [
            "signal sqlstate '45000' set message_text = 'routine refusal'",
            "select dropped_column",
        ] {
            number += 1;
            no(&manager, number, Script::new(&[statement]).bytes()).await;
        }
    }
    assert_eq!(log::lines(&["routine refusal"]), 0);
}
