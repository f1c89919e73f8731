//! The checkout: places an order at both services, or at neither.

use std::time::Duration;

use serde_json::json;
use unanimo::Client;
use unanimo::client::Transaction;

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

/// The transaction that records an order and takes its goods. Its key is the order's number, so any process
/// may run it again, and the order is never placed twice.
pub fn purchase(client: &Client, order: &CustomerOrder) -> Transaction {
    let CustomerOrder {
        number,
        customer,
        item,
        quantity,
    } = order;
    let record = json!({ "number": number, "customer": customer, "item": item, "quantity": quantity });
    let goods = json!({ "order": number, "item": item, "quantity": quantity });
    client
        .transaction(format!("order {number}"))
        .call("orders", "record", record)
        .call("stock", "take", goods)
        .timeout(Duration::from_secs(60))
}
