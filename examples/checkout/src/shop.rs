//! The web shop: takes orders, and shows their progress.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_SECURITY_POLICY, LOCATION};
use axum::middleware::map_request;
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
use unanimo::client::ErrorReason;
use unanimo::http_keys::{Caller, Idempotency};
use unanimo::messages::{Database as _, PostgresConnector};
use unanimo::{BoxError, Client, IdempotencyKey, KeyStatus, Outcome, SubmitError};
use unanimo_core::error_chain;
use uuid::Uuid;

use crate::page::{self, Progress};

/// How long an order is retried while a service is busy or down. The idempotency layer's own timeout is 30
/// seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The price list, in cents.
const PRICES: [(&str, i64); 3] = [("lamp", 4900), ("chair", 12_900), ("table", 89_900)];

/// State of the handlers.
#[derive(Clone)]
pub struct Shop {
    /// Submits transactions.
    pub client: Client,
    /// The database of the order service.
    pub database: PostgresConnector,
}

/// The content of an order's form.
#[derive(Deserialize)]
pub struct Basket {
    customer: String,
    item: String,
    quantity: u32,
}

impl Basket {
    /// The order for the services, with its price in cents. None if the shop does not take such an order.
    fn order(&self) -> Option<Value> {
        let is_name =
            (1..=100).contains(&self.customer.chars().count()) && !self.customer.contains(char::is_control);
        let is_valid = is_name && (1..=10).contains(&self.quantity);
        let (_, cents) = PRICES.iter().find(|(item, _)| is_valid && *item == self.item)?;
        Some(json!({
            "customer": self.customer,
            "item": self.item,
            "quantity": self.quantity,
            "cents": cents * i64::from(self.quantity),
        }))
    }
}

/// The routes of the shop. A duplicate request gets the stored response.
pub fn router(shop: Shop) -> Router {
    // The page chooses random keys, so no customer can guess the key of another.
    let layer = Idempotency::new(shop.database.clone(), Caller::anonymous());
    routes(shop).layer(layer)
}

/// The routes without the idempotency layer, for comparison: each request counts as a new order.
pub fn router_without_keys(shop: Shop) -> Router {
    routes(shop).layer(map_request(add_new_key))
}

fn routes(shop: Shop) -> Router {
    Router::new()
        .route("/", get(front))
        .route("/orders", post(order))
        .route("/orders/{id}", get(show_order))
        .with_state(shop)
}

async fn add_new_key(mut request: Request) -> Request {
    if let Ok(key) = IdempotencyKey::new(&Uuid::now_v7().to_string()) {
        request.extensions_mut().insert(key);
    }
    request
}

async fn order(
    State(shop): State<Shop>,
    Extension(key): Extension<IdempotencyKey>,
    Json(basket): Json<Basket>,
) -> Response {
    answer(&shop.client, &key, &basket).await
}

/// Places an order, and answers the customer.
pub async fn answer(client: &Client, key: &IdempotencyKey, basket: &Basket) -> Response {
    let order = basket.order();
    match place(client, key, order.as_ref()).await {
        Ok(Outcome::Committed(done)) => {
            let id = done.transaction.to_string();
            (StatusCode::CREATED, [(LOCATION, format!("/orders/{id}"))], id).into_response()
        }
        Ok(Outcome::Refused(_)) if order.is_none() => {
            let choice = "enter a name of at most 100 characters, and choose 1 to 10 of: lamp, chair, table";
            (StatusCode::BAD_REQUEST, choice).into_response()
        }
        Ok(Outcome::Refused(refused)) => (StatusCode::CONFLICT, refused.refusal.to_string()).into_response(),
        Ok(Outcome::Failed(failure)) => {
            (StatusCode::SERVICE_UNAVAILABLE, failure.to_string()).into_response()
        }
        Err(error) => {
            let error = error_chain(&*error);
            tracing::warn!(%key, error, "order outcome unknown; a retry with the same key returns it");
            let advice = "order outcome unknown; retry with the same idempotency key";
            (StatusCode::SERVICE_UNAVAILABLE, advice).into_response()
        }
    }
}

/// Places an order at all services, or at none. The transaction's id becomes the order's number.
///
/// `None` stands for an order that the shop does not take, which the order service refuses. The transaction
/// runs nevertheless, because an earlier request with the key may have read an earlier price list. Only one of
/// the two gets the key.
async fn place(client: &Client, key: &IdempotencyKey, order: Option<&Value>) -> Result<Outcome, BoxError> {
    let mut transaction = client.transaction(key).call("orders", "record", order);
    if let Some(order) = order {
        // Each service gets only its own fields, because it does not understand others.
        let payment = json!({ "customer": order["customer"], "cents": order["cents"] });
        let goods =
            json!({ "customer": order["customer"], "item": order["item"], "quantity": order["quantity"] });
        transaction = transaction
            .call("payments", "promise", payment)
            .call("stock", "take", goods);
    }
    match transaction.timeout(TIMEOUT).run().await {
        // The prices have changed since an earlier request, whose response was lost. Its outcome stands.
        Err(SubmitError::Refused {
            reason: ErrorReason::RequestMismatch,
            ..
        }) => match client.look_up(key, TIMEOUT).await? {
            KeyStatus::Decided(outcome) => Ok(outcome),
            KeyStatus::Undecided(_) | KeyStatus::Unused => Err("an earlier request is undecided".into()),
        },
        outcome => Ok(outcome?),
    }
}

async fn front() -> Response {
    show(StatusCode::OK, page::front(&PRICES))
}

/// Shows the progress of an order.
async fn show_order(State(shop): State<Shop>, Path(id): Path<String>) -> Response {
    match find(&shop.database, &id).await {
        Ok(Some(progress)) => show(StatusCode::OK, page::order(&id, &progress)),
        // The customer may open the page before the order is committed at this service.
        Ok(None) => show(StatusCode::NOT_FOUND, page::no_order(&id)),
        Err(error) => {
            let error = error_chain(&*error);
            tracing::warn!(id, error, "cannot show an order");
            show(StatusCode::SERVICE_UNAVAILABLE, page::busy())
        }
    }
}

async fn find(database: &PostgresConnector, id: &str) -> Result<Option<Progress>, BoxError> {
    let find = "select customer, item, quantity, cents, \
         to_char(placed at time zone 'UTC', 'HH24:MI:SS.MS'), \
         to_char(paid at time zone 'UTC', 'HH24:MI:SS.MS'), \
         to_char(mailed at time zone 'UTC', 'HH24:MI:SS.MS') from orders where id = $1";
    let row = database.connect().await?.query_opt(find, &[&id]).await?;
    Ok(row.map(|row| Progress {
        customer: row.get(0),
        item: row.get(1),
        quantity: row.get(2),
        cents: row.get(3),
        placed: row.get(4),
        paid: row.get(5),
        mailed: row.get(6),
    }))
}

fn show(status: StatusCode, page: String) -> Response {
    (status, [(CONTENT_SECURITY_POLICY, page::POLICY)], Html(page)).into_response()
}
