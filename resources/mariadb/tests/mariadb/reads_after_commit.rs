//! A read right after the answer to a commit finds the rows of all members.

use std::convert::Infallible;

use http::{Request, Response};
use http_body_util::BodyExt as _;
use tower::{Layer as _, ServiceExt as _, service_fn};
use unanimo_client::Operation;
use unanimo_mariadb::mysql_async::Pool;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::{BatchEntry, BatchReservation, BoxError, Reservation, Sql, Vote, Xa};
use unanimo_participant::{Enlistment, JoinLayer, ParticipantId};

use crate::cluster::{Shop, connect, database_options};
use crate::per_database::reader::{SLOW_SYNC, read_after_each_commit};
use crate::support::{TIMEOUT, World, connect_xa};

async fn insert(sql: &mut Sql, number: usize) -> Result<(), BoxError> {
    Ok(sql
        .exec_drop("insert into written values (?, uuid())", (number,))
        .await?)
}

/// Inserts its row at the confirm.
struct Confirming;

impl Reservation for Confirming {
    type Operation = usize;

    async fn reserve(&self, _: &mut Sql, _: &usize) -> Result<Vote, BoxError> {
        Ok(Vote::Yes)
    }

    async fn confirm(&self, sql: &mut Sql, number: &usize) -> Result<(), BoxError> {
        insert(sql, *number).await
    }

    async fn cancel(&self, _: &mut Sql, _: &usize) -> Result<(), BoxError> {
        Ok(())
    }
}

impl BatchReservation<Sql> for Confirming {
    type Operation = usize;

    async fn reserve(&self, _: &mut Sql, batch: &[BatchEntry<usize>]) -> Result<Vec<Vote>, BoxError> {
        Ok(vec![Vote::Yes; batch.len()])
    }

    async fn confirm(&self, sql: &mut Sql, batch: &[BatchEntry<usize>]) -> Result<(), BoxError> {
        for entry in batch {
            insert(sql, entry.operation).await?;
        }
        Ok(())
    }

    async fn cancel(&self, _: &mut Sql, _: &[BatchEntry<usize>]) -> Result<(), BoxError> {
        Ok(())
    }
}

async fn start(name: &str) -> (World, Shop) {
    let world = World::new(name).await;
    world
        .run("create table written (number bigint, id varchar(36), primary key (number, id)) engine = InnoDB")
        .await;
    (world, Shop::start().await)
}

/// The number of rows of a transaction. The pool keeps its connections, because a login would give a late
/// commit time to catch up.
async fn count_rows(pool: &Pool, number: usize) -> usize {
    let query = format!("select count(*) from written where number = {number}");
    pool.get_conn()
        .await
        .unwrap()
        .query_first(query)
        .await
        .unwrap()
        .unwrap()
}

/// Each transaction inserts one row at each of these members.
async fn read_from(world: &World, shop: &Shop, members: &[&str]) {
    let (client, pool) = (shop.client(), Pool::new(world.url.as_str()));
    let commit = async |number: usize| {
        let branch = |name: &&str| {
            (
                ParticipantId::new(name).unwrap(),
                Operation::new(number.to_string()),
            )
        };
        let branches = members.iter().map(branch).collect();
        client
            .submit_for_answer(client.new_transaction(), branches, TIMEOUT)
            .await
            .unwrap()
    };
    read_after_each_commit(commit, async |number| {
        count_rows(&pool, number).await == members.len()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_xa_and_reservations() {
    let (world, shop) = start("reads_with_folders").await;
    let options = shop.options("reads_xa", 1);
    let xa = connect_xa(database_options(&world.url, &options)).await;
    let operation = async |mut sql: Sql, number: usize| insert(&mut sql, number).await.map(|()| Vote::Yes);
    shop.serve(options, xa.operation(operation)).await;
    let options = shop.options("reads_alone", 2);
    let server = connect(&world.url, &options).await;
    shop.serve(options, server.reservation(Confirming)).await;
    let options = shop.options("reads_batched", 3);
    let server = connect(&world.url, &options).await;
    shop.serve(options, server.batch_reservation(Confirming)).await;
    read_from(&world, &shop, &["reads_xa", "reads_alone", "reads_batched"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_several_processes_without_folders() {
    let (world, shop) = start("reads_without_folders").await;
    for port in [1, 2] {
        let mut options = shop.without_folder("reads_shared", port);
        options.sync_after = SLOW_SYNC;
        let server = connect(&world.url, &options).await;
        shop.serve(options, server.batch_reservation(Confirming)).await;
    }
    read_from(&world, &shop, &["reads_shared"]).await;
}

/// Replies with the error, if there is one.
async fn insert_in_transaction(
    manager: Xa,
    request: Request<String>,
) -> Result<Response<String>, Infallible> {
    let (parts, number) = request.into_parts();
    let mut request = tonic::Request::new(());
    *request.extensions_mut() = parts.extensions;
    let enlistment = Enlistment::of(&request).unwrap().clone();
    let number = number.parse().unwrap();
    let inserted = manager.join(&enlistment, async move |mut sql: Sql| {
        insert(&mut sql, number).await
    });
    Ok(Response::new(
        inserted
            .await
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default(),
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn with_interactive_transactions() {
    let (world, shop) = start("reads_interactive").await;
    let options = shop.options("reads_interactive", 1);
    let manager = connect_xa(database_options(&world.url, &options)).await;
    let participant = shop.serve(options, manager.clone()).await;
    let method = service_fn(move |request| insert_in_transaction(manager.clone(), request));
    let method = JoinLayer::new(&participant).layer(method);
    let (client, pool) = (shop.client(), Pool::new(world.url.as_str()));
    let commit = async |number: usize| {
        for _ in 0..30 {
            let transaction = client.begin(TIMEOUT).await.unwrap();
            let called = transaction
                .layer()
                .layer(method.clone())
                .oneshot(Request::new(number.to_string()));
            let error = called.await.unwrap().collect().await.unwrap().to_bytes();
            if error.is_empty() {
                return transaction.commit_for_answer(TIMEOUT).await.unwrap();
            }
            // A login times out during a stall.
            assert!(String::from_utf8_lossy(&error).contains("busy:"), "{error:?}");
        }
        panic!("the member stays busy")
    };
    read_after_each_commit(commit, async |number| count_rows(&pool, number).await == 1).await;
}
