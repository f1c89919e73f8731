//! Crashes of the database server.

use std::fs;

use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_participant::{ResourceError, ResourceManager as _};

use crate::driver::Postgres;
use crate::reservations::take_lamp;
use crate::support::{World, commit, connect, run, take_seat, transaction, yes};

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_server_keeps_its_promises() {
    let mut server = PostgresServer::start(&fresh_folder(), &[]).unwrap();
    let world = World::at(&server.url("postgres"), "killed").await;
    // By default the server allows no prepared transactions.
    let postgres = Postgres::connect_with(world.options()).await.unwrap();
    let error = postgres.operation(run).prepared().await.unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }));
    let error = error.to_string();
    let remedy = "max_prepared_transactions is 0: every prepared transaction needs a slot";
    assert!(error.contains(remedy), "{error}");
    assert!(
        error.contains("alter system set max_prepared_transactions = 128"),
        "{error}"
    );

    // Reservations do not need prepared transactions, and also survive the crash.
    let stock = World::at(&server.url("postgres"), "reserved").await;
    stock.add_stock().await;
    let manager = stock.reserving().await;
    let sold = yes(&manager, 1, take_lamp()).await;
    yes(&manager, 2, take_lamp()).await;
    server.kill().unwrap();
    let error = manager.prepare(transaction(3), take_lamp()).await.unwrap_err();
    assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
    server.restart().unwrap();
    commit(&manager, 1, sold).await;
    manager.abort(transaction(2), None).await.unwrap();
    let client = connect(&stock.url).await;
    assert_eq!(World { client, ..stock }.lamps().await, (19, 1));

    server.set(&[("max_prepared_transactions", "20")]);
    server.restart().unwrap();
    let postgres = world.start().await;
    let first = yes(&postgres, 1, take_seat(1)).await;
    let second = yes(&postgres, 2, take_seat(2)).await;
    server.kill().unwrap();
    let error = postgres.prepare(transaction(3), take_seat(3)).await.unwrap_err();
    assert!(matches!(error, ResourceError::Unavailable { .. }), "{error}");
    server.restart().unwrap();
    // Commits first in this run, which still has the branches in memory, and then in the next run, which does
    // not.
    commit(&postgres, 1, first.clone()).await;
    let restarted = world.start().await;
    assert_eq!(restarted.prepared().await.unwrap(), [transaction(2)]);
    commit(&restarted, 2, second).await;
    commit(&restarted, 1, first).await;
    let world = World {
        client: connect(&world.url).await,
        ..world
    };
    assert_eq!(world.taken().await, [1, 2]);
    assert_eq!(world.count_prepared().await, 0);

    server.kill().unwrap();
    fs::write(server.folder().join("data/standby.signal"), "").unwrap();
    server.restart().unwrap();
    let error = Postgres::connect_with(world.options())
        .await
        .err()
        .unwrap()
        .to_string();
    assert!(error.contains("the server is a standby"), "{error}");
}
