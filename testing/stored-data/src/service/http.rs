//! The service's HTTP API, with idempotency keys.

use std::time::{Duration, SystemTime};

use axum::body::{Body, to_bytes};
use axum::extract::Path;
use axum::http::{Request, StatusCode};
use axum::response::IntoResponse;
use axum::routing::post;
use axum::{Extension, Router};
use tower::ServiceExt as _;
use unanimo_http::{Caller, Idempotency, IdempotencyKey, IdempotencyOptions, Transaction};

use super::{Connector, Effects};
use crate::facts::Response;

/// A body whose fields are neither sorted nor compact.
pub(crate) const BODY: &str = r#"{"number": 2, "colour": "red"}"#;

pub(crate) fn router<D: Connector>(database: &D) -> Router {
    let caller = Caller::new(|request| Some(request.headers.get("account")?.to_str().ok()?.to_owned()));
    let options = IdempotencyOptions {
        retention: Duration::from_secs(40 * 365 * 86_400),
        ..IdempotencyOptions::default()
    };
    Router::new()
        .route("/orders/{item}", post(order::<D::Connection>))
        .layer(Idempotency::with_options(database.clone(), caller, options))
}

/// The time in the body tells a stored response from a new one.
async fn order<C: Effects>(
    mut sql: Transaction<C>,
    Extension(key): Extension<IdempotencyKey>,
    Path(item): Path<String>,
) -> impl IntoResponse {
    sql.record(format!("ordered {item}")).await.unwrap();
    let status = match item.as_str() {
        "lamp" => StatusCode::CREATED,
        "sofa" => StatusCode::CONFLICT,
        // Not stored, so each request derives the key for a distributed transaction again.
        _ => {
            return (
                StatusCode::SERVICE_UNAVAILABLE,
                [("location", item)],
                key.to_string(),
            );
        }
    };
    (status, [("location", item)], format!("{:?}", SystemTime::now()))
}

/// Orders an item, with the item as the idempotency key.
pub(crate) async fn call(router: &Router, account: &str, item: &str, body: &'static str) -> Response {
    let request = Request::post(format!("/orders/{item}?gift=no"))
        .header("host", "shop.example")
        .header("content-type", "application/json")
        .header("account", account)
        .header("idempotency-key", format!("\"{item}\""));
    let request = request.body(Body::from(body)).unwrap();
    let (head, body) = router.clone().oneshot(request).await.unwrap().into_parts();
    let location = head.headers.get("location");
    Response {
        status: head.status.as_u16(),
        location: location.map_or("", |value| value.to_str().unwrap()).to_owned(),
        body: String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap(),
    }
}
