//! Transactions that wait for the same rows at two services, or for a database. The lock timeout outlasts the tests, so it ends no
//! deadlock.

use std::convert::Infallible;

use futures::future::join_all;
use http::{Request, Response};
use tokio::time::timeout;
use tonic::Status;
use tower::{Layer as _, ServiceExt as _, service_fn};
use unanimo_client::{Decision, InteractiveTransaction};
use unanimo_harness::{Proxy, wait_until};
use unanimo_participant::{Bytes, Enlistment, JoinLayer, Participant};

use crate::suite::cluster::{Shop, submit_bytes};
use crate::suite::support::{TIMEOUT, World, connect_preparing, operation, patient_options};

/// A database with the counters 1 and 2.
pub(crate) async fn counters(name: &str) -> World {
    let world = World::new(name).await;
    world
        .run("create table counters (id int primary key, n int); insert into counters values (1, 0), (2, 0)")
        .await;
    world
}

pub(crate) fn count(counter: u8) -> Bytes {
    operation(&[&format!("update counters set n = n + 1 where id = {counter}")])
}

/// Serves two participants with data folders, whose names begin with that of the world.
pub(crate) async fn serve_two(shop: &Shop, world: &World) -> [(String, Participant); 2] {
    let serve = async |port| {
        let name = format!("{}-{port}", world.name);
        let options = shop.options(&name, port);
        let manager = connect_preparing(patient_options(&world.url, &options)).await;
        (name, shop.serve(options, manager).await)
    };
    [serve(1).await, serve(2).await]
}

/// Joins an operation to an interactive transaction at a participant.
pub(super) async fn call(
    transaction: &InteractiveTransaction,
    at: &Participant,
    operation: Bytes,
) -> Result<(), Status> {
    let method = service_fn(async |request: Request<Bytes>| {
        let request = tonic::Request::from_http(request);
        let enlistment = Enlistment::of(&request).unwrap().clone();
        Ok::<_, Infallible>(match enlistment.join(request.into_inner()).await {
            Ok(()) => Response::new(()),
            Err(error) => Status::from(error).into_http(),
        })
    });
    let method = transaction.layer().layer(JoinLayer::new(at).layer(method));
    let reply = method.oneshot(Request::new(operation)).await.unwrap();
    Status::from_header_map(reply.headers()).map_or(Ok(()), Err)
}

/// Each of two transactions takes one counter, and then wants the other's. Returns the refusal of the victim.
pub(crate) async fn deadlock(
    shop: &Shop,
    world: &World,
    calls: [[(&Participant, u8); 2]; 2],
    count: fn(u8) -> Bytes,
) -> Status {
    let client = shop.client();
    let mut transactions = Vec::new();
    for [(at, counter), second] in calls {
        let transaction = client.begin(5 * TIMEOUT).await.unwrap();
        call(&transaction, at, count(counter)).await.unwrap();
        transactions.push((transaction, second));
    }
    let ends = transactions
        .into_iter()
        .map(async |(transaction, (at, counter))| {
            let called = call(&transaction, at, count(counter)).await;
            match &called {
                Ok(()) => assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit),
                Err(_) => drop(transaction.abort(TIMEOUT).await.unwrap()),
            }
            called.err()
        });
    let refusals = timeout(TIMEOUT, join_all(ends)).await.expect("the deadlock ends");
    let [refusal] = refusals
        .into_iter()
        .flatten()
        .collect::<Vec<_>>()
        .try_into()
        .unwrap();
    world
        .wait_until("select min(n) = 1 and max(n) = 1 from counters")
        .await;
    refusal
}

#[tokio::test(flavor = "multi_thread")]
async fn one_shot_transactions_on_one_row_at_each_service_commit() {
    let (world, shop) = (counters("one_row").await, Shop::start().await);
    let [(north, _), (south, _)] = serve_two(&shop, &world).await;
    let client = async || {
        let mut commits = 0;
        while commits < 10 {
            let counting = submit_bytes(&shop, [(north.as_str(), count(1)), (south.as_str(), count(2))]);
            match counting.await.unwrap().unwrap() {
                Decision::Commit => commits += 1,
                // A stall of the machine may outlast a head start.
                Decision::Abort(reason) => {
                    return assert!(reason.to_string().contains("deadlock"), "{reason}");
                }
            }
        }
    };
    timeout(3 * TIMEOUT, join_all((0..12).map(|_| client())))
        .await
        .expect("no deadlock stays");
    // Without an order nearly every client would meet a deadlock at once.
    world
        .wait_until("select min(n) >= 90 and min(n) = max(n) from counters")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_interactive_transactions_in_opposite_orders_one_aborts() {
    let (world, shop) = (counters("opposite").await, Shop::start().await);
    let [(_, north), (_, south)] = &serve_two(&shop, &world).await;
    let refusal = deadlock(
        &shop,
        &world,
        [[(north, 1), (south, 2)], [(south, 2), (north, 1)]],
        count,
    )
    .await;
    assert!(refusal.message().contains("busy: deadlock"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_within_one_service_has_one_victim() {
    let (world, shop) = (counters("within").await, Shop::start().await);
    let [(_, north), _] = &serve_two(&shop, &world).await;
    let refusal = deadlock(
        &shop,
        &world,
        [[(north, 1), (north, 2)], [(north, 2), (north, 1)]],
        count,
    )
    .await;
    assert!(refusal.message().contains("busy"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_one_shot_transaction_waits_for_a_database_that_returns() {
    let (world, shop) = (counters("outage").await, Shop::start().await);
    let ((proxy, url), options) = (Proxy::for_url(&world.url).await, shop.options("outage", 1));
    let manager = connect_preparing(patient_options(&url, &options)).await;
    let participant = shop.serve(options, manager).await;
    let submit = || submit_bytes(&shop, [("outage", count(1))]);
    assert_eq!(submit().await.unwrap().unwrap(), Decision::Commit);
    proxy.set_up(false);
    let counting = submit();
    wait_until("a failed operation", async || {
        let statistics = participant.statistics();
        statistics.voted_no > 0 || (statistics.in_flight > 0 && statistics.resource_manager_errors > 3)
    })
    .await;
    proxy.set_up(true);
    assert_eq!(counting.await.unwrap().unwrap(), Decision::Commit);
    world.wait_until("select max(n) = 2 from counters").await;
}
