//! SQL errors that reach the service's log.

use std::time::{Duration, Instant};

use unanimo_core::Cause;
use unanimo_harness::{Log, PostgresServer, fresh_folder};
use unanimo_participant::ResourceManager as _;

use crate::support::{Script, TIMEOUT, World, no, take_seat, transaction};

#[tokio::test]
async fn a_server_that_returns_without_slots_causes_a_logged_and_retryable_no() {
    let log = Log::of_process();
    let mut server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "400")]).unwrap();
    let mut world = World::at(&server.url("postgres"), "without_slots").await;
    let manager = world.preparing().await;
    server.set(&[("max_prepared_transactions", "0")]);
    server.restart().unwrap();
    // The login lets the pools notice their closed connections.
    world.reconnect().await;
    let (begun, mut number) = (Instant::now(), 0);
    while number == 0 || log.count(&["statement failed", "prepared transactions are disabled"]) == 0 {
        assert!(begun.elapsed() < TIMEOUT, "the fault is not logged");
        number += 1;
        let reason = no(&manager, number, take_seat(1)).await;
        assert!(
            reason.cause() == Cause::Busy && reason.contains("disabled"),
            "{reason}"
        );
    }
    assert!(world.taken().await.is_empty());
}

#[tokio::test]
async fn a_timeout_between_two_statements_is_logged() {
    let log = Log::of_process();
    let world = World::new("logged_timeout").await;
    let manager = world.preparing().await;
    let operation = Script::new(&["set local idle_in_transaction_session_timeout = 1"]).bytes();
    manager.prepare(transaction(1), operation).await.unwrap();
    let (begun, mut polls) = (Instant::now(), tokio::time::interval(Duration::from_millis(10)));
    while log.count(&[
        "WARN",
        "rolled back an open transaction",
        "idle-in-transaction timeout",
    ]) == 0
    {
        assert!(begun.elapsed() < TIMEOUT, "the timeout is not logged");
        polls.tick().await;
    }
}
