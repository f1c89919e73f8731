//! Interactive transactions whose methods read before they write.

use std::convert::Infallible;

use http::{Request, Response};
use http_body_util::BodyExt as _;
use tokio::time::timeout;
use tonic::Status;
use tower::{Layer as _, ServiceExt as _, service_fn};
use unanimo_client::{Decision, InteractiveTransaction};
use unanimo_participant::{Enlistment, JoinLayer};

use super::cluster::Shop;
use super::support::{TIMEOUT, World, patient_options};
use crate::dialect::{Preparing, join_to_take_seat, open_preparing};

/// Takes the first free seat, and returns it.
async fn take_seat(manager: Preparing, request: Request<String>) -> Result<Response<String>, Infallible> {
    let request = tonic::Request::from_http(request);
    let enlistment = Enlistment::of(&request).unwrap().clone();
    Ok(
        match join_to_take_seat(&manager, &enlistment, request.into_inner()).await {
            Ok(seat) => Response::new(seat.to_string()),
            Err(error) => Status::from(error).into_http(),
        },
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn methods_of_one_transaction_see_each_others_changes() {
    let (world, shop) = (World::new("train").await, Shop::start().await);
    world.run("insert into seats (seat) values (1), (2), (3)").await;
    let options = shop.options("train", 1);
    let manager = open_preparing(patient_options(&world.url, &options)).await;
    let participant = shop.serve(options, manager.clone()).await;
    let method = service_fn(move |request| take_seat(manager.clone(), request));
    let method = JoinLayer::new(&participant).layer(method);
    let call = async |transaction: &InteractiveTransaction, traveller: &str| {
        let method = transaction.layer().layer(method.clone());
        method.oneshot(Request::new(traveller.to_owned())).await.unwrap()
    };
    let seat = async |transaction: &InteractiveTransaction, traveller: &str| {
        call(transaction, traveller)
            .await
            .collect()
            .await
            .unwrap()
            .to_bytes()
    };

    let client = shop.client();
    let transaction = client.begin(TIMEOUT).await.unwrap();
    assert_eq!(seat(&transaction, "a").await, "1");
    assert_eq!(seat(&transaction, "b").await, "2");
    let taken = "select count(traveller) from seats";
    assert_eq!((world.number(taken).await, world.count_prepared().await), (0, 0));
    assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    world.wait_until("select count(traveller) = 2 from seats").await;

    // A refused call rolls back the earlier work of its transaction. The transaction stays open until the end
    // of the test, because an abort or an expired deadline would also release the locks, and hide a missing
    // rollback.
    let transaction = client.begin(2 * TIMEOUT).await.unwrap();
    assert_eq!(seat(&transaction, "c").await, "3");
    let refused = Status::from_header_map(call(&transaction, "c").await.headers()).unwrap();
    assert!(refused.message().contains("the train is full"), "{refused}");
    assert_eq!(world.number(taken).await, 2);
    let take_over = world.run("update seats set traveller = 'd' where seat = 3");
    timeout(TIMEOUT, take_over).await.expect("the seat stays locked");
}
