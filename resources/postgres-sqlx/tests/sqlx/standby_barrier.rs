//! The barrier that follows each commit of sqlx, with a running synchronous standby.

use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _};

use crate::suite::holds::{HOUR, id, try_hold};
use crate::support::{World, take_lamp, take_seat, transaction, yes};

async fn start() -> ([PostgresServer; 2], World) {
    let settings = [
        ("max_prepared_transactions", "400"),
        ("synchronous_standby_names", "*"),
    ];
    let primary = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let standby = primary.start_standby(&fresh_folder()).unwrap();
    let world = World::at(&primary.url("postgres"), "barrier").await;
    world
        .wait_until("select exists (select from pg_stat_replication where sync_state = 'sync')")
        .await;
    ([primary, standby], world)
}

#[tokio::test]
async fn a_synchronous_standby_confirms_promises_decisions_and_holds() {
    let (_servers, world) = start().await;
    let postgres = world.preparing().await;
    let redo = yes(&postgres, 1, take_seat(1)).await;
    postgres.commit(transaction(1), redo).await.unwrap();
    assert_eq!(world.taken().await, [1]);

    let manager = world.reserving().await;
    let redo = yes(&manager, 2, take_lamp()).await;
    manager.commit(transaction(2), redo).await.unwrap();
    let (holds, hold) = (manager.holds().await.unwrap(), id("basket"));
    assert!(try_hold(&holds, &hold, "lamp", HOUR).await);
    for _ in 0..2 {
        assert!(holds.release(&hold).await.unwrap());
    }
    assert_eq!(world.lamps().await, (19, 1));
}

#[tokio::test]
async fn a_barrier_in_another_run_of_the_server_confirms_no_promise() {
    let (_servers, world) = start().await;
    // Shadows the server's start time, so that each statement seems to follow a failover.
    let start_time = "create function pg_postmaster_start_time() returns timestamptz language sql as 'select clock_timestamp()'";
    world.client.batch_execute(start_time).await.unwrap();
    let mut options = world.options();
    options.url = options.url.replace("barrier", "barrier%2Cpg_catalog");
    let postgres = world.preparing_with(options).await;
    postgres.prepare(transaction(1), take_seat(1)).await.unwrap();
    let error = postgres.vote(transaction(1), Bytes::new()).await.unwrap_err();
    assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
    assert!(error.to_string().contains("failed over"), "{error}");
    assert_eq!(world.count_prepared().await, 1);
    postgres.abort(transaction(1), None).await.unwrap();
    assert_eq!(world.count_prepared().await, 0);
}
