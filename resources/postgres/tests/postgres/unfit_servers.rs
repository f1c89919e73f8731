//! A server that cannot prepare transactions: one with the default settings, and a standby.

use std::fs;

use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_participant::{ResourceError, ResourceManager as _};

use crate::driver::Postgres;
use crate::support::{World, commit, connect_preparing, take_lamp, yes};

#[tokio::test(flavor = "multi_thread")]
async fn a_default_server_serves_only_reservations_and_a_standby_nothing() {
    let mut server = PostgresServer::start(&fresh_folder(), &[]).unwrap();
    let world = World::at(&server.url("postgres"), "defaults").await;
    let error = connect_preparing(world.options())
        .await
        .prepared()
        .await
        .unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }));
    for expected in [
        "max_prepared_transactions is 0: every prepared transaction needs a slot",
        "alter system set max_prepared_transactions = 128",
    ] {
        assert!(error.to_string().contains(expected), "{error}");
    }
    let manager = world.reserving().await;
    commit(&manager, 1, yes(&manager, 1, take_lamp()).await).await;
    assert_eq!(world.lamps().await, (19, 1));

    server.kill().unwrap();
    fs::write(server.folder().join("data/standby.signal"), "").unwrap();
    server.restart().unwrap();
    let error = Postgres::connect_with(world.options()).await.err().unwrap();
    assert!(error.to_string().contains("the server is a standby"), "{error}");
}
