//! Tests the order form in a real browser.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::http::header::{CONTENT_SECURITY_POLICY, LOCATION};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use checkout::page::{self, Progress};
use serde_json::Value;
use tokio::net::TcpListener;
use unanimo_harness::{Chromium, wait_until_blocking};

const CLICK: &str = "document.querySelector('button').click()";
const HAS_FORM: &str = "document.readyState === 'complete' && document.querySelector('form') !== null";

/// A fake shop that records the page's requests.
#[derive(Default)]
struct Shop {
    /// If true, the shop answers 422, as if an earlier request had sent another basket. If false, it
    /// places each order.
    is_key_taken: bool,
    /// The statuses with which a simulated proxy refuses the next requests, popped from the end.
    refusals: Mutex<Vec<StatusCode>>,
    /// The number of items, by the key of the order.
    orders: Mutex<BTreeMap<String, Value>>,
}

impl Shop {
    /// Serves the shop until the test ends, and returns its address.
    async fn serve(self: &Arc<Self>) -> String {
        let form = Html(page::front(&[("lamp", 4900)]));
        let progress = Progress {
            mailed: Some("12:00:00.000".to_owned()),
            ..Progress::default()
        };
        let order_page = Html(page::order("1", &progress));
        let policy = [(CONTENT_SECURITY_POLICY, page::POLICY)];
        let router = Router::new()
            .route("/", get(async move || (policy, form)))
            .route("/orders", post(order))
            .route("/orders/1", get(async move || order_page))
            .with_state(Arc::clone(self));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { axum::serve(listener, router).await });
        format!("http://{address}/")
    }

    fn quantities(&self) -> Vec<Value> {
        self.orders.lock().unwrap().values().cloned().collect()
    }
}

async fn order(State(shop): State<Arc<Shop>>, headers: HeaderMap, Json(basket): Json<Value>) -> Response {
    let key = headers["idempotency-key"].to_str().unwrap().to_owned();
    shop.orders
        .lock()
        .unwrap()
        .insert(key, basket["quantity"].clone());
    if let Some(status) = shop.refusals.lock().unwrap().pop() {
        return (status, "too many requests").into_response();
    }
    match shop.is_key_taken {
        true => (StatusCode::UNPROCESSABLE_ENTITY, "another price").into_response(),
        false => (StatusCode::CREATED, [(LOCATION, "/orders/1")]).into_response(),
    }
}

/// After the answer the form stays usable until the browser has loaded the next page.
#[tokio::test(flavor = "multi_thread")]
async fn a_click_or_reload_after_the_answer_places_no_second_order() {
    for action in [CLICK, "location.reload()"] {
        let shop = Arc::new(Shop::default());
        let mut browser = Chromium::open(&shop.serve().await);
        wait_until_blocking("the form", || browser.evaluate(HAS_FORM) == true);
        // The observer runs before the browser can request the next page.
        let once_answered = format!(
            "new MutationObserver((_, observer) => {{
                if (document.querySelector('#answer').textContent.includes('is placed')) {{
                    observer.disconnect()
                    {action}
                }}
            }}).observe(document.querySelector('#answer'), {{ childList: true }})"
        );
        browser.evaluate(&once_answered);
        browser.evaluate(CLICK);
        wait_until_blocking("the page of the order", || {
            browser.text().contains("Another order")
        });

        browser.evaluate("document.querySelector('a').click()");
        wait_until_blocking("the form again", || browser.evaluate(HAS_FORM) == true);
        assert!(browser.text().contains("Your last order is placed"));
        browser.evaluate("document.querySelector('[name=quantity]').value = 2");
        browser.evaluate(CLICK);
        wait_until_blocking("another order", || shop.quantities().len() > 1);
        let mut quantities = shop.quantities();
        quantities.sort_by_key(Value::as_u64);
        assert_eq!(quantities, [1, 2], "{action}");
    }
}

/// A proxy's refusal is not a definite failure, because an earlier attempt may have placed the order.
#[tokio::test(flavor = "multi_thread")]
async fn an_order_that_a_proxy_refuses_is_retried_with_its_key() {
    let shop = Arc::new(Shop {
        refusals: Mutex::new(vec![StatusCode::FORBIDDEN, StatusCode::TOO_MANY_REQUESTS]),
        ..Shop::default()
    });
    let mut browser = Chromium::open(&shop.serve().await);
    wait_until_blocking("the form", || browser.evaluate(HAS_FORM) == true);
    browser.evaluate(CLICK);
    wait_until_blocking("the page of the order", || {
        browser.text().contains("Another order")
    });
    assert_eq!(shop.quantities().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_outcome_is_shown_as_unknown_and_keeps_the_key() {
    let shop = Arc::new(Shop {
        is_key_taken: true,
        ..Shop::default()
    });
    let mut browser = Chromium::open(&shop.serve().await);
    wait_until_blocking("the form", || browser.evaluate(HAS_FORM) == true);
    for _ in 0..2 {
        browser.evaluate(CLICK);
        wait_until_blocking("an answer", || !browser.text().contains("Ordering …"));
        let text = browser.text();
        assert!(
            text.contains("cannot say whether your order was placed"),
            "{text}"
        );
    }
    assert_eq!(shop.quantities().len(), 1);
}
