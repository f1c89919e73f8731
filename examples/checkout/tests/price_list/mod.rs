//! Orders of an item that was removed from the price list.

use axum::http::StatusCode;
use axum::http::header::LOCATION;
use checkout::order_service::record;
use checkout::shop::{Basket, answer};
use serde_json::json;
use unanimo::messages::{Database as _, PostgresConnector};
use unanimo::postgres::Postgres;
use unanimo::{IdempotencyKey, Outcome, Participant, TestCluster};
use unanimo_harness::{PATIENCE, PostgresServer, fresh_folder};

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_for_a_delisted_item_gets_its_order() {
    let settings = [("max_prepared_transactions", "100")];
    let server = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let url = server.url("postgres");
    let database = PostgresConnector::new(&url, None).await.unwrap();
    let sql = database.connect().await.unwrap();
    let schema = include_str!("../../schema/orders.sql");
    sql.batch_execute(schema).await.unwrap();
    let cluster = TestCluster::start().await.unwrap();
    let mut options = cluster.participant("orders", "127.0.0.1:0").unwrap();
    options.in_flight = 50;
    let orders = Postgres::connect(&url, &options).await.unwrap();
    let orders = Participant::spawn(options, orders.on("record", record))
        .await
        .unwrap();

    // An order that was placed before sofas left the price list. Its response was lost.
    let client = cluster.client().unwrap();
    let order = json!({ "customer": "ann", "item": "sofa", "quantity": 1, "cents": 99_900 });
    let first = client.transaction("placed").call("orders", "record", order);
    let placed = first.timeout(PATIENCE).run().await.unwrap();
    assert!(matches!(placed, Outcome::Committed(_)), "{placed}");

    let sofa = json!({ "customer": "ann", "item": "sofa", "quantity": 1 });
    let basket: Basket = serde_json::from_value(sofa).unwrap();
    let send = async |key: &str| answer(&client, &IdempotencyKey::new(key).unwrap(), &basket).await;
    let retry = send("placed").await;
    assert_eq!(retry.status(), StatusCode::CREATED);
    assert_eq!(
        retry.headers()[LOCATION],
        format!("/orders/{}", placed.transaction())
    );
    assert_eq!(send("new").await.status(), StatusCode::BAD_REQUEST);
    orders.shutdown().await.unwrap();
}
