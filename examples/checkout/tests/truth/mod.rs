//! What the shop tells its customers while something is missing.

use std::path::Path;

use axum::http::StatusCode;
use checkout::demo::Deployment;
use checkout::http_client::HttpClient;
use serde_json::json;
use unanimo_harness::{Chromium, eventually, fresh_folder, wait_until_blocking};

#[tokio::test(flavor = "multi_thread")]
async fn the_shop_tells_the_truth_about_payment_and_stock() {
    let (program, folder) = (Path::new(env!("CARGO_BIN_EXE_checkout")), fresh_folder());
    std::fs::create_dir(&folder).unwrap();
    let mut deployment = Deployment::start(program, &folder).await.unwrap();
    deployment.wait_until_open().await.unwrap();
    deployment.kill("mail-service").await.unwrap();
    let (http, [shop, _]) = (HttpClient::default(), deployment.shops());
    let order = async |key: &str, quantity: u32| {
        let basket = json!({ "customer": "ann", "item": "lamp", "quantity": quantity });
        eventually("a final answer", async || {
            let answer = http.post(&format!("{shop}/orders"), key, &basket).await.ok()?;
            let is_final =
                !answer.status().is_server_error() && !answer.headers().contains_key("retry-after");
            is_final.then(|| {
                (
                    answer.status(),
                    String::from_utf8_lossy(answer.body()).into_owned(),
                )
            })
        })
        .await
    };

    let (_, id) = order("first", 7).await;
    let mut browser = Chromium::open(&format!("{shop}/orders/{id}"));
    wait_until_blocking("the payment without the mail", || {
        let text = browser.text();
        text.contains("The payment provider was called") && text.contains("Mail sent: not confirmed yet")
    });

    // The stock began with 40 lamps.
    for key in ["second", "third", "fourth"] {
        assert_eq!(order(key, 10).await.0, StatusCode::CREATED);
    }
    let (status, reason) = order("too many", 5).await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert!(reason.contains("3 available, 5 ordered"), "{reason}");
    assert_eq!(order("the rest", 3).await.0, StatusCode::CREATED);
    drop(deployment);
    std::fs::remove_dir_all(folder).unwrap();
}
