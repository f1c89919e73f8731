//! A service with a data folder that starts by mistake with the cluster and participant names of a running
//! one.

use unanimo_harness::{AbsentStandby, PostgresServer, fresh_folder};
use unanimo_participant::ResourceManager as _;

use crate::support::{World, connect, take_seat, transaction, yes};

/// A private server with two schemas whose participants have one name.
async fn start_namesakes() -> (PostgresServer, World, World) {
    let server = PostgresServer::start(&fresh_folder(), &[("max_prepared_transactions", "400")]).unwrap();
    let production = World::at(&server.url("postgres"), "production").await;
    let mut staging = World::at(&server.url("postgres"), "staging").await;
    staging.name.clone_from(&production.name);
    (server, production, staging)
}

/// The participant rolls back each listed transaction that its journal lacks.
#[tokio::test]
async fn recovery_lists_no_promise_of_another_schema() {
    let (mut server, production, staging) = start_namesakes().await;
    let worlds = [(1, production), (2, staging)];
    for (number, world) in &worlds {
        yes(&world.preparing().await, *number, take_seat(1)).await;
    }
    let assert_own_only = async || {
        for (number, world) in &worlds {
            assert_eq!(
                world.preparing().await.prepared().await.unwrap(),
                [transaction(*number)]
            );
        }
    };
    assert_own_only().await;
    // The server's recovery gives the locks other virtual transaction ids.
    server.kill().unwrap();
    server.restart().unwrap();
    assert_own_only().await;
    // Prepared transactions of another schema do not block a service with reservations either.
    let mut reserving = World::at(&server.url("postgres"), "reserving").await;
    reserving.name = "production".to_owned();
    assert_eq!(reserving.reserving().await.prepared().await.unwrap(), []);
}

#[tokio::test]
async fn recovery_lists_no_promise_of_another_schema_that_waits_for_a_standby() {
    let (_server, production, staging) = start_namesakes().await;
    let (recovering, voting) = (staging.preparing().await, production.preparing().await);
    let standby = AbsentStandby::require(&production.url).await;
    let listing = async {
        staging
            .wait_until("select exists (select from pg_prepared_xacts)")
            .await;
        assert_eq!(recovering.prepared().await.unwrap(), []);
        standby.remove().await;
    };
    tokio::join!(yes(&voting, 1, take_seat(1)), listing);
}

/// The start has to reach the cluster, which refuses a duplicate.
#[tokio::test]
async fn a_start_does_not_wait_for_a_process_that_has_reconnected() {
    let world = World::new("reconnects").await;
    let name = "unanimo/test/reconnects/00000001";
    let url = format!("{}&application_name={name}", world.url);
    // A killed session drops its temporary tables, so a lock on one delays the session's end.
    let (killed, blocker) = (connect(&url).await, connect(&world.url).await);
    killed
        .batch_execute("create temporary table scratch ()")
        .await
        .unwrap();
    let drop_table = "select format('begin; drop table %s.scratch', pg_my_temp_schema()::regnamespace)";
    blocker
        .batch_execute(killed.query_one(drop_table, &[]).await.unwrap().get(0))
        .await
        .unwrap();
    let reconnect = async {
        let is_ending = format!(
            "select exists (select from pg_stat_activity where application_name = '{name}' and wait_event_type = 'Lock')"
        );
        world.wait_until(&is_ending).await;
        let reconnected = connect(&url).await;
        drop(blocker);
        reconnected
    };
    let (_, reconnected) = tokio::join!(world.preparing(), reconnect);
    reconnected.batch_execute("select 1").await.unwrap();
}
