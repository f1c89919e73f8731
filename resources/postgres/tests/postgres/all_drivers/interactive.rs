//! Interactive transactions whose methods read before they write.

use std::convert::Infallible;

use http::{Request, Response};
use http_body_util::BodyExt as _;
use tonic::Status;
use tower::{Layer as _, Service as _, ServiceExt as _, service_fn};
use unanimo_client::Decision;
use unanimo_participant::{Enlistment, JoinLayer};
use unanimo_postgres::PostgresOptions;

use crate::cluster::Shop;
use crate::driver::{Connection, Postgres, take_first_seat};
use crate::support::{TIMEOUT, World};

/// Takes the first free seat, and returns it.
async fn take_seat(postgres: Postgres, request: Request<String>) -> Result<Response<String>, Infallible> {
    let (parts, traveller) = request.into_parts();
    let mut request = tonic::Request::new(());
    *request.extensions_mut() = parts.extensions;
    let enlistment = Enlistment::of(&request).unwrap().clone();
    let taken = postgres.join(&enlistment, async move |sql: &mut Connection| {
        take_first_seat(sql, &traveller).await
    });
    Ok(match taken.await {
        Ok(seat) => Response::new(seat.to_string()),
        Err(error) => Status::from(error).into_http(),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn methods_of_one_transaction_see_each_others_changes() {
    let world = World::new("train").await;
    let seats = "insert into seats select seat, null from generate_series(1, 3) seat";
    world.client.batch_execute(seats).await.unwrap();
    let shop = Shop::start().await;
    let options = shop.options("train", 1);
    let mut database = PostgresOptions::new(&world.url, &options);
    (database.lock_timeout, database.operation_timeout) = (TIMEOUT, TIMEOUT);
    let postgres = Postgres::connect_with(database).await.unwrap();
    let participant = shop.serve(options, postgres.clone()).await;
    let method = service_fn(move |request| take_seat(postgres.clone(), request));
    let method = JoinLayer::new(&participant).layer(method);

    let client = shop.client();
    let transaction = client.begin(TIMEOUT).await.unwrap();
    let call = async |traveller: &str| {
        let mut method = transaction.layer().layer(method.clone());
        let method = method.ready().await.unwrap();
        method.call(Request::new(traveller.to_owned())).await.unwrap()
    };
    assert_eq!(call("a").await.collect().await.unwrap().to_bytes(), "1");
    assert_eq!(call("b").await.collect().await.unwrap().to_bytes(), "2");
    let taken = "select count(traveller) from seats";
    let count = async || world.client.query_one(taken, &[]).await.unwrap().get::<_, i64>(0);
    assert_eq!((count().await, world.count_prepared().await), (0, 0));
    assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    world.wait_until("select count(traveller) = 2 from seats").await;

    // A refused call rolls back the earlier work of its transaction. The transaction stays open until the end
    // of the test, because an abort or an expired deadline would also release the locks, and hide a missing
    // rollback.
    let transaction = client.begin(2 * TIMEOUT).await.unwrap();
    let call = async || {
        let mut method = transaction.layer().layer(method.clone());
        let method = method.ready().await.unwrap();
        method.call(Request::new("c".to_owned())).await.unwrap()
    };
    assert_eq!(call().await.collect().await.unwrap().to_bytes(), "3");
    let refused = Status::from_header_map(call().await.headers()).unwrap();
    assert!(refused.message().contains("the train is full"), "{refused}");
    assert_eq!(count().await, 2);
    let free =
        "select count(*) = 0 from pg_locks where relation = 'seats'::regclass and pid <> pg_backend_pid()";
    world.wait_until(free).await;
}
