//! An exhausted connection pool refuses an operation before its transaction's deadline, even with a much
//! longer operation timeout.

use std::convert::Infallible;
use std::time::Duration;

use http::{Request, Response};
use http_body_util::BodyExt as _;
use tokio::time::Instant;
use tonic::Status;
use tower::{Layer as _, ServiceExt as _, service_fn};
use unanimo_client::{Client, ClientOptions, Operation, TcpConnector};
use unanimo_participant::{
    Enlistment, JoinLayer, Participant, ParticipantOptions, Preparation, ResourceManager as _,
};
use unanimo_postgres::PostgresOptions;

use crate::cluster::Shop;
use crate::driver::Postgres;
use crate::support::{Script, TIMEOUT, World, run};

const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

fn take_seat() -> Operation {
    Operation::new(Script::new(&["insert into seats values (1, 'a')"]).bytes())
}

/// Serves a participant whose only connection is in use.
async fn serve_exhausted(world: &World, shop: &Shop, options: ParticipantOptions) -> Participant {
    let mut database = PostgresOptions::new(&world.url, &options);
    (database.connections, database.operation_timeout) = (1, 10 * TIMEOUT);
    let postgres = Postgres::connect_with(database).await.unwrap().operation(run);
    let participant = shop.serve(options, postgres.clone()).await;
    let open = postgres.prepare(shop.client().new_transaction(), take_seat().to_shared());
    assert!(matches!(open.await, Ok(Preparation::Yes { .. })));
    participant
}

/// Retries, because a stall can make an attempt miss its deadline.
async fn until_busy(attempt: impl AsyncFn() -> String) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let result = attempt().await;
        if result.contains("busy: all database connections are in use") {
            return;
        }
        assert!(Instant::now() < deadline, "{result}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_pool_votes_no_before_a_short_voting_deadline() {
    let shop = Shop::start().await;
    for options in [
        shop.options("short_votes", 1),
        shop.without_folder("short_shared_votes", 2),
    ] {
        let world = World::new(options.name.as_str()).await;
        serve_exhausted(&world, &shop, options.clone()).await;
        let mut initiator = ClientOptions::new(options.cluster, options.coordinators);
        initiator.voting_timeout = Some(SHORT_TIMEOUT);
        let client = Client::new(initiator, &TcpConnector::default()).unwrap();
        until_busy(async || {
            let branches = vec![(options.name.clone(), take_seat())];
            format!(
                "{:?}",
                client.submit(client.new_transaction(), branches, TIMEOUT).await
            )
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_pool_refuses_a_join_before_its_deadline() {
    let (world, shop) = (World::new("short_joins").await, Shop::start().await);
    let participant = serve_exhausted(&world, &shop, shop.options("short_joins", 1)).await;
    let method = service_fn(|request: Request<String>| async {
        let enlistment = Enlistment::of(&tonic::Request::from_http(request))
            .unwrap()
            .clone();
        let refusal = Status::from(enlistment.join(take_seat().to_shared()).await.unwrap_err());
        Ok::<_, Infallible>(Response::new(refusal.message().to_owned()))
    });
    let (method, client) = (JoinLayer::new(&participant).layer(method), shop.client());
    until_busy(async || match client.begin(SHORT_TIMEOUT).await {
        Ok(transaction) => {
            let method = transaction.layer().layer(method.clone());
            let reply = method.oneshot(Request::new(String::new())).await.unwrap();
            String::from_utf8(reply.collect().await.unwrap().to_bytes().into()).unwrap()
        }
        Err(error) => error.to_string(),
    })
    .await;
}
