//! Starts of a service with a data folder on the right and on wrong databases.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use unanimo_participant::{
    Binding, Participant, ParticipantOptions, Preparation, ResourceManager, StartError,
};

use crate::dialect::Options;
use crate::suite::cluster::Shop;
use crate::suite::support::{
    TIMEOUT, World, connect_preparing, connect_reserving, patient_options, take_lamp, transaction,
};

/// Starts a participant once its predecessor has released the folder, and waits for its registration.
pub(super) async fn start(
    options: &ParticipantOptions,
    manager: impl ResourceManager + Clone,
) -> Result<Participant, StartError> {
    let starting = async {
        let participant = loop {
            match Participant::start(options.clone(), manager.clone()).await {
                Err(StartError::Data { .. } | StartError::Table(_)) => sleep(Duration::from_millis(5)).await,
                started => break started?,
            }
        };
        while !participant.statistics().registered {
            if let Ok(reason) = timeout(Duration::from_millis(5), participant.stopped()).await {
                panic!("{reason}");
            }
        }
        Ok(participant)
    };
    timeout(5 * TIMEOUT, starting).await.unwrap()
}

/// Asserts that the start is refused for this reason, and returns the SQL that overrides the refusal.
async fn refused(
    options: &ParticipantOptions,
    manager: impl ResourceManager + Clone,
    reason: &str,
) -> String {
    let error = start(options, manager).await.err().unwrap().to_string();
    assert!(error.contains(reason), "{error}");
    error.split('`').nth(1).unwrap().to_owned()
}

async fn check_bindings<M: ResourceManager + Clone>(name: &str, connect: impl AsyncFn(Options) -> M) {
    let (world, wrong) = (World::new(name).await, World::new(&format!("{name}_wrong")).await);
    let (production, staging) = (Shop::start().await, Shop::start().await);
    let (own, namesake) = (production.options(name, 1), staging.options(name, 1));
    let open = async |world: &World| {
        let mut options = patient_options(&world.url, &own);
        options.idle_timeout = 10 * TIMEOUT;
        connect(options).await
    };

    // A participant with the same names from another cluster is refused before it kills a session.
    let manager = open(&world).await;
    let participant = start(&own, manager.clone()).await.unwrap();
    let Ok(Preparation::Yes { redo }) = manager.prepare(transaction(1), take_lamp()).await else {
        panic!("the operation has failed");
    };
    let unbind = refused(&namesake, open(&world).await, "belongs to another data folder").await;
    let Ok(Preparation::Yes { redo }) = manager.vote(transaction(1), redo).await else {
        panic!("the namesake has ended the operation");
    };
    manager.commit(transaction(1), redo).await.unwrap();
    participant.shutdown().await;
    drop(participant);

    // A running process changes no row that does not match.
    let table = manager.binding_table().unwrap();
    let row = table.open().await.unwrap().unwrap();
    for (folder, version) in [
        (row.folder, row.version + 1),
        (row.folder - 1, row.version),
        (row.folder - 1, 0),
    ] {
        assert_eq!(
            table.advance(Binding { folder, version }).await.unwrap(),
            Some(row)
        );
    }
    let stray = open(&wrong).await;
    refused(&own, stray.clone(), "belongs to another database").await;
    assert_eq!(stray.binding_table().unwrap().advance(row).await.unwrap(), None);
    wrong.run("drop table unanimo_bindings").await;
    assert_eq!(stray.binding_table().unwrap().advance(row).await.unwrap(), None);

    // A backup from before the last start is refused until an operator accepts it.
    world
        .run("create table dump as select * from unanimo_bindings")
        .await;
    start(&own, open(&world).await).await.unwrap().shutdown().await;
    world
        .run("truncate unanimo_bindings; insert into unanimo_bindings select * from dump")
        .await;
    let accept = refused(&own, open(&world).await, "older than the data folder").await;
    for (sql, options) in [(accept, &own), (unbind, &namesake)] {
        world.run(&sql).await;
        start(options, open(&world).await).await.unwrap().shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_with_prepared_transactions_runs_only_on_its_database() {
    check_bindings("bound", connect_preparing).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_with_reservations_runs_only_on_its_database() {
    check_bindings("bound_reserving", connect_reserving).await;
}
