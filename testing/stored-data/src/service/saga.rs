//! The service's saga: reserve, charge, wait for the delivery.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use unanimo_messages::saga::{CallKeys, Progress, Saga, Step};
use unanimo_messages::{BoxError, Connection as _};

use super::broker::Subscription;
use super::{Connector, Effects, messages};

pub(crate) const SAGA: &str = "checkout";
/// Precedes the key of a failed call in its error.
pub(crate) const OUTAGE: &str = "the provider is down, key ";

#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Order {
    id: String,
    is_delivered: bool,
    /// The key of the charge, that of the refund, and the charge's key as the refund was given it.
    pub(crate) keys: Vec<String>,
}

/// With `FAILS` the charge of the order `charging` fails, and so does the refund of `refunding`, which cannot
/// be delivered.
fn checkout<C: Effects, const FAILS: bool>() -> Saga<C, Order> {
    Saga::new(SAGA)
        .step(Step::new("reserve", reserve::<C>).compensate(release::<C>))
        .step(Step::call("charge", charge::<FAILS>).compensate_by_call(refund::<FAILS>))
        .step(Step::new("deliver", deliver::<C>))
        .on_message(|order: &mut Order, _| {
            order.is_delivered = true;
            Ok(())
        })
        .retention(Duration::from_secs(100 * 365 * 86_400))
}

async fn reserve<C: Effects>(sql: &mut C, order: &mut Order) -> Result<Progress, BoxError> {
    sql.record(format!("saga {} reserved", order.id)).await?;
    Ok(Progress::Done)
}

async fn release<C: Effects>(sql: &mut C, order: &mut Order) -> Result<Progress, BoxError> {
    sql.record(format!("saga {} released", order.id)).await?;
    Ok(Progress::Done)
}

async fn charge<const FAILS: bool>(keys: CallKeys, order: &mut Order) -> Result<Progress, BoxError> {
    if FAILS && order.id == "charging" {
        return Err(format!("{OUTAGE}{}", keys.call).into());
    }
    order.keys.push(keys.call);
    Ok(Progress::Done)
}

async fn refund<const FAILS: bool>(keys: CallKeys, order: &mut Order) -> Result<Progress, BoxError> {
    if FAILS {
        return Err(format!("{OUTAGE}{}", keys.call).into());
    }
    order.keys.extend([keys.call, keys.step]);
    Ok(Progress::Done)
}

async fn deliver<C: Effects>(sql: &mut C, order: &mut Order) -> Result<Progress, BoxError> {
    if order.id == "refunding" {
        return Ok(Progress::failed("no such address"));
    }
    if !order.is_delivered {
        return Ok(Progress::Waiting);
    }
    sql.record(format!("saga {} delivered", order.id)).await?;
    Ok(Progress::Done)
}

/// Begins a saga, and returns whether it is new. The order `waiting` needs a message; the others count as
/// delivered.
pub(crate) async fn begin<D: Connector>(database: &D, id: &str) -> bool {
    let order = Order {
        id: id.to_owned(),
        is_delivered: id != "waiting",
        ..Order::default()
    };
    let mut sql = database.connect().await.unwrap();
    sql.begin().await.unwrap();
    let saga = checkout::<D::Connection, false>();
    let is_new = saga.begin(&mut sql, id, &order).await.unwrap();
    sql.commit().await.unwrap();
    is_new
}

pub(crate) fn run<D: Connector, const FAILS: bool>(
    database: &D,
    subscription: Subscription,
) -> JoinHandle<()> {
    let saga = Arc::new(checkout::<D::Connection, FAILS>());
    tokio::spawn(saga.run(
        subscription,
        database.clone(),
        messages::options(FAILS),
        pending(),
    ))
}
