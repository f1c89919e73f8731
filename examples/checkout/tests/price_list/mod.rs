//! Orders of an item that was removed from the price list.

use std::future::pending;

use axum::http::StatusCode;
use checkout::order_service::record;
use checkout::shop::{Basket, answer};
use serde_json::json;
use tokio::net::TcpListener;
use unanimo_client::{Client, Decision, IdempotencyKey, Operation};
use unanimo_harness::{InProcessCluster, PATIENCE, PostgresServer, fresh_folder, wait_until};
use unanimo_messages::{Database as _, PostgresConnector};
use unanimo_participant::{Participant, ParticipantOptions};
use unanimo_postgres::Postgres;

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_for_a_delisted_item_is_a_mismatch_not_a_bad_request() {
    // A long voting timeout, so that a stalled disk does not time out a vote.
    let nodes = InProcessCluster::start("shop", 1, "limits.voting_timeout_ms = 60000");
    let (coordinator, service) = (nodes.address(), nodes.spare_address(0));

    let settings = [("max_prepared_transactions", "100")];
    let server = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let url = server.url("postgres");
    let database = PostgresConnector::new(&url, None).await.unwrap();
    let sql = database.connect().await.unwrap();
    let schema = include_str!("../../schema/orders.sql");
    sql.batch_execute(schema).await.unwrap();
    let (cluster, name) = ("shop".parse().unwrap(), "orders".parse().unwrap());
    let mut options = ParticipantOptions::without_folder(cluster, name, &service, [&coordinator]);
    options.in_flight = 50;
    let orders = Postgres::connect(&url, &options).await.unwrap().operation(record);
    let listener = TcpListener::bind(&service).await.unwrap();
    let participant = Participant::start(options, orders).await.unwrap();
    let serving = participant.clone();
    tokio::spawn(async move { serving.serve(listener, pending()).await });
    wait_until("the registration", async || participant.statistics().registered).await;

    // An order that was placed before sofas left the price list. Its response was lost.
    let client = Client::connect("shop".parse().unwrap(), [&coordinator]).unwrap();
    let order = json!({ "customer": "ann", "item": "sofa", "quantity": 1, "cents": 99_900 });
    let branches = vec![("orders".parse().unwrap(), Operation::new(order.to_string()))];
    let first_attempt = IdempotencyKey::new("placed 1").unwrap();
    let placed = client.submit_with_key(&first_attempt, branches, PATIENCE).await;
    assert_eq!(placed.unwrap().1, Decision::Commit);

    let sofa = json!({ "customer": "ann", "item": "sofa", "quantity": 1 });
    let basket: Basket = serde_json::from_value(sofa).unwrap();
    for (key, status) in [
        ("placed", StatusCode::UNPROCESSABLE_ENTITY),
        ("new", StatusCode::BAD_REQUEST),
    ] {
        let response = answer(&client, &IdempotencyKey::new(key).unwrap(), &basket).await;
        assert_eq!(response.status(), status, "{key}");
    }
}
