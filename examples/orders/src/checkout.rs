//! The checkout: places an order at both services, or at neither.

use std::error::Error;
use std::time::{Duration, Instant};

use serde_json::json;
use unanimo_client::{Client, Decision, IdempotencyKey, Operation};

/// How long an order is retried while a service is busy or down.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum backoff between attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A customer's order.
#[derive(Clone, Debug)]
pub struct CustomerOrder {
    /// The unique number of the order.
    pub number: i64,
    /// The customer's name.
    pub customer: String,
    /// The ordered item.
    pub item: String,
    /// The number of items.
    pub quantity: u32,
}

/// Places an order. `Commit` means that it is recorded and its stock is taken. `Abort` carries the reason,
/// and means that the order has no effect.
///
/// After an error the order may have been placed. To find out, retry the call from any process; a retry never
/// places the order twice.
pub async fn place(client: &Client, order: &CustomerOrder) -> Result<Decision, Box<dyn Error + Send + Sync>> {
    place_until(client, order, Instant::now() + TIMEOUT).await
}

/// Like [`place`], but gives up at the first retryable abort after `deadline`.
pub async fn place_until(
    client: &Client,
    order: &CustomerOrder,
    deadline: Instant,
) -> Result<Decision, Box<dyn Error + Send + Sync>> {
    let record = json!({
        "number": order.number,
        "customer": order.customer,
        "item": order.item,
        "quantity": order.quantity,
    });
    let goods = json!({
        "order": order.number,
        "item": order.item,
        "quantity": order.quantity,
    });
    let branches = vec![
        ("orders".parse()?, Operation::new(record.to_string())),
        ("stock".parse()?, Operation::new(goods.to_string())),
    ];
    let begun = client.new_transaction();
    let (mut attempt, mut backoff) = (1, Duration::from_millis(10));
    loop {
        // An idempotency key always returns its first outcome, so each attempt needs its own key.
        let key = IdempotencyKey::new(&format!("order {}, attempt {attempt}", order.number))?;
        let (id, decision) = client.submit_with_key(&key, branches.clone(), TIMEOUT).await?;
        match decision {
            Decision::Abort(reason) if reason.may_succeed_later() => {
                // This abort is not the outcome of the order, because an earlier call of this function may
                // have made a later attempt, which committed.
                if Instant::now() >= deadline {
                    return Err(
                        format!("order {} timed out, outcome unknown: {reason}", order.number).into(),
                    );
                }
                // Transaction ids rise with time, so an id above `begun` belongs to this call. Attempts of an
                // earlier call have backed off already; if this call backed off for each of them again, it
                // might never reach a new attempt.
                if id > begun {
                    tokio::time::sleep(backoff).await;
                    backoff = (2 * backoff).min(MAX_BACKOFF);
                }
                attempt += 1;
            }
            decision => return Ok(decision),
        }
    }
}
