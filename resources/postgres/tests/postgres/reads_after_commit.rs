//! A read right after the answer to a commit finds the rows of all members.

use unanimo_client::Operation;
use unanimo_participant::ParticipantOptions;
use unanimo_postgres::{Postgres, PostgresOptions};

use crate::cluster::Shop;
use crate::per_database::reader::{SLOW_SYNC, read_after_each_commit};
use crate::support::{Plan, Plans, Script, TIMEOUT, World, run};

async fn connect(world: &World, participant: &ParticipantOptions) -> Postgres {
    let mut options = PostgresOptions::new(&world.url, participant);
    (options.operation_timeout, options.lock_timeout) = (TIMEOUT, TIMEOUT);
    Postgres::connect_with(options).await.unwrap()
}

/// Each transaction inserts one row through a prepared transaction, and one through a reservation. Each
/// member has a process for each of these options.
async fn read_from(
    world: &World,
    shop: &Shop,
    preparing: Vec<ParticipantOptions>,
    reserving: Vec<ParticipantOptions>,
) {
    let table = "create table written (number bigint, member int, primary key (number, member))";
    world.client.batch_execute(table).await.unwrap();
    let names = [&preparing, &reserving].map(|processes| processes[0].name.clone());
    for options in preparing {
        let postgres = connect(world, &options).await;
        shop.serve(options, postgres.operation(run)).await;
    }
    for options in reserving {
        let postgres = connect(world, &options).await;
        shop.serve(options, postgres.reservation(Plans)).await;
    }
    let client = shop.client();
    let commit = async |number| {
        let insert = |member| format!("insert into written values ({number}, {member})");
        let operations = [
            Script::new(&[&insert(0)]).bytes(),
            Plan::new([&[], &[&insert(1)], &[]]).bytes(),
        ];
        let branches = names
            .iter()
            .cloned()
            .zip(operations.map(Operation::new))
            .collect();
        client
            .submit_for_answer(client.new_transaction(), branches, TIMEOUT)
            .await
            .unwrap()
    };
    let finds = async |number| {
        let query = format!("select count(*) = 2 from written where number = {number}");
        world.client.query_typed(&query, &[]).await.unwrap()[0].get(0)
    };
    read_after_each_commit(commit, finds).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_data_folders() {
    let (world, shop) = (World::new("reads_with_folders").await, Shop::start().await);
    let (preparing, reserving) = (
        shop.options("reads_prepared", 1),
        shop.options("reads_reserved", 2),
    );
    read_from(&world, &shop, vec![preparing], vec![reserving]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_several_processes_without_folders() {
    let (world, shop) = (World::new("reads_without_folders").await, Shop::start().await);
    let processes = |name, ports: [u16; 2]| {
        Vec::from(ports.map(|port| {
            let mut options = shop.without_folder(name, port);
            options.sync_after = SLOW_SYNC;
            options
        }))
    };
    let (preparing, reserving) = (
        processes("reads_shared_prepared", [1, 2]),
        processes("reads_shared_reserved", [3, 4]),
    );
    read_from(&world, &shop, preparing, reserving).await;
}
