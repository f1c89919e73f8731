//! Interactive transactions whose methods read before they write.

use std::convert::Infallible;

use http::{Request, Response};
use http_body_util::BodyExt as _;
use tonic::Status;
use tower::{Layer as _, Service as _, ServiceExt as _, service_fn};
use unanimo_client::Decision;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::{Sql, Xa};
use unanimo_participant::{Enlistment, JoinLayer};

use crate::cluster::{Shop, database_options};
use crate::support::{TIMEOUT, World, connect_xa};

/// Takes the first free seat, and returns it.
async fn take_seat(manager: Xa, request: Request<String>) -> Result<Response<String>, Infallible> {
    let (parts, traveller) = request.into_parts();
    let mut request = tonic::Request::new(());
    *request.extensions_mut() = parts.extensions;
    let enlistment = Enlistment::of(&request).unwrap().clone();
    let taken = manager.join(&enlistment, async move |mut sql: Sql| {
        let free = "select min(seat) from seats where traveller is null";
        let seat: Option<Option<i32>> = sql.query_first(free).await?;
        let seat = seat.flatten().ok_or("the train is full")?;
        let take = "update seats set traveller = ? where seat = ?";
        sql.exec_drop(take, (traveller, seat)).await?;
        Ok(seat)
    });
    Ok(match taken.await {
        Ok(seat) => Response::new(seat.to_string()),
        Err(error) => Status::from(error).into_http(),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn methods_of_one_transaction_see_each_others_changes() {
    let world = World::new("train").await;
    let seats = "create table seats (seat int primary key, traveller varchar(20)) engine = InnoDB;
                 insert into seats (seat) values (1), (2), (3)";
    world.run(seats).await;
    let shop = Shop::start().await;
    let options = shop.options("train", 1);
    let manager = connect_xa(database_options(&world.url, &options)).await;
    let participant = shop.serve(options, manager.clone()).await;
    let method = service_fn(move |request| take_seat(manager.clone(), request));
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
    assert_eq!(world.rows::<i64>(taken).await, [0]);
    assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    world.wait_until("select count(traveller) = 2 from seats").await;

    // A refused call rolls back the earlier work of its transaction. The transaction stays open until the end
    // of the test, because an abort or an expired deadline would also release the locks, and so hide a
    // missing rollback.
    let transaction = client.begin(2 * TIMEOUT).await.unwrap();
    let call = async || {
        let mut method = transaction.layer().layer(method.clone());
        let method = method.ready().await.unwrap();
        method.call(Request::new("c".to_owned())).await.unwrap()
    };
    assert_eq!(call().await.collect().await.unwrap().to_bytes(), "3");
    let refused = Status::from_header_map(call().await.headers()).unwrap();
    assert!(refused.message().contains("the train is full"), "{refused}");
    assert_eq!(world.rows::<i64>(taken).await, [2]);
    world
        .run("set innodb_lock_wait_timeout = 50; update seats set traveller = 'd' where seat = 3")
        .await;
}
