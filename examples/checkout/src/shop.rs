//! The web shop: takes orders, and shows their progress.

use std::error::Error;
use std::time::{Duration, Instant};

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_SECURITY_POLICY, LOCATION};
use axum::middleware::map_request;
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::sleep;
use unanimo_client::{
    AbortReason, Client, Decision, ErrorReason, IdempotencyKey, Operation, ParticipantId, SubmitError,
    TransactionId,
};
use unanimo_core::error_chain;
use unanimo_core::participant::Backoff;
use unanimo_http::{Caller, Idempotency};
use unanimo_messages::{BoxError, Database as _, PostgresConnector};
use uuid::Uuid;

use crate::page::{self, Progress};

/// How long an order is retried while a service is busy or down. The idempotency layer's own timeout is 30
/// seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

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
        Ok((id, Decision::Commit)) => {
            let location = format!("/orders/{id}");
            (StatusCode::CREATED, [(LOCATION, location)], id.to_string()).into_response()
        }
        Ok((_, Decision::Abort(reason))) if reason.may_succeed_later() => {
            (StatusCode::SERVICE_UNAVAILABLE, reason.to_string()).into_response()
        }
        Ok((_, Decision::Abort(_))) if order.is_none() => {
            let choice = "enter a name of at most 100 characters, and choose 1 to 10 of: lamp, chair, table";
            (StatusCode::BAD_REQUEST, choice).into_response()
        }
        Ok((_, Decision::Abort(reason))) => (StatusCode::CONFLICT, refusal(reason)).into_response(),
        Err(error) if is_mismatch(&*error) => {
            // An earlier request with this key got no answer, but may have succeeded. The price is part of
            // the order, and may have changed since then.
            let message = "this key may have placed an order with a different basket or price; ask the shop before using a new key";
            (StatusCode::UNPROCESSABLE_ENTITY, message).into_response()
        }
        Err(error) => {
            let error = error_chain(&*error);
            tracing::warn!(%key, error, "order outcome unknown; a retry with the same key returns it");
            (
                StatusCode::SERVICE_UNAVAILABLE,
                "order outcome unknown; retry with the same idempotency key",
            )
                .into_response()
        }
    }
}

/// Whether the key was used for another order, whose outcome the customer has not received.
fn is_mismatch(error: &(dyn Error + Send + Sync + 'static)) -> bool {
    matches!(
        error.downcast_ref(),
        Some(SubmitError::Refused {
            reason: ErrorReason::RequestMismatch,
            ..
        })
    )
}

/// The reason that the customer sees.
fn refusal(reason: AbortReason) -> String {
    match reason {
        AbortReason::VotedNo { reason, .. } => reason.to_string(),
        // For example a presumed abort after a leader change. The customer can try again with a new key.
        _ => "the order was interrupted; please order again".to_owned(),
    }
}

/// Places an order at all services, or at none. The transaction's id becomes the order's number.
///
/// `None` stands for an order that the shop does not take, which the order service refuses. The transaction
/// is submitted nevertheless, because the key may belong to an order that was placed before the price list
/// changed.
async fn place(
    client: &Client,
    key: &IdempotencyKey,
    order: Option<&Value>,
) -> Result<(TransactionId, Decision), BoxError> {
    let operation = |json: Value| Operation::new(json.to_string());
    let mut branches: Vec<(ParticipantId, Operation)> = vec![("orders".parse()?, operation(json!(order)))];
    if let Some(order) = order {
        // Each service gets only its own fields, because it refuses those that it does not know.
        let payment = json!({ "customer": order["customer"], "cents": order["cents"] });
        let goods =
            json!({ "customer": order["customer"], "item": order["item"], "quantity": order["quantity"] });
        branches.push(("payments".parse()?, operation(payment)));
        branches.push(("stock".parse()?, operation(goods)));
    }
    let (begun, deadline) = (client.new_transaction(), Instant::now() + TIMEOUT);
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    let mut attempt = 1;
    loop {
        // An idempotency key always returns its first outcome, even an abort caused by a busy service, so
        // each attempt needs its own key. A retried request derives the same keys, and so gets the same
        // outcomes in the same order.
        let key = IdempotencyKey::new(&format!("{key} {attempt}"))?;
        let left = deadline.saturating_duration_since(Instant::now());
        let (id, decision) = client.submit_with_key(&key, branches.clone(), left).await?;
        match decision {
            Decision::Abort(reason) if reason.may_succeed_later() && Instant::now() < deadline => {
                sleep(backoff_after(id, begun, &mut backoff)).await;
                attempt += 1;
            }
            decision => return Ok((id, decision)),
        }
    }
}

/// The backoff after an attempt that aborted for a transient reason. It is zero if the attempt's id is below
/// `begun`: ids rise with time, so an earlier request made that attempt and has already backed off. If a
/// retried request backed off again for each old attempt, it might never reach a new one.
pub fn backoff_after(attempt: TransactionId, begun: TransactionId, backoff: &mut Backoff) -> Duration {
    match attempt < begun {
        true => Duration::ZERO,
        false => backoff.next_delay(),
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
