//! Compares both databases with each other, and with the customers' answers.

use std::collections::{BTreeMap, BTreeSet};

use crate::demo::books::{Books, ItemCount};

/// What a customer has heard.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The order is placed.
    Placed,
    /// The order has no effect, for this reason.
    Refused(String),
    /// The order may or may not have been placed, because of this error.
    Unknown(String),
}

/// The answer to each order.
pub type Answers = BTreeMap<i64, Answer>;

/// Returns all violations. Call it after the last transaction has ended. `stock` is the quantity of each item
/// before the first order.
pub fn audit(stock: &BTreeMap<String, i64>, answers: &Answers, books: &Books) -> Vec<String> {
    let mut found = Vec::new();
    let in_books = books.orders.keys().chain(books.deliveries.keys()).copied();
    let numbers: BTreeSet<i64> = in_books.chain(answers.keys().copied()).collect();
    for number in numbers {
        let (order, delivery) = (books.orders.get(&number), books.deliveries.get(&number));
        if order != delivery {
            let (order, delivery) = (list(order), list(delivery));
            found.push(format!(
                "half placed: order {number} has {order} in PostgreSQL and {delivery} in MariaDB"
            ));
        }
        match answers.get(&number) {
            Some(Answer::Placed) if order.is_none() => {
                found.push(format!("lost: order {number} was placed, and is not recorded"));
            }
            Some(Answer::Refused(reason)) if order.is_some() => {
                found.push(format!(
                    "unwanted: order {number} was refused ({reason}), and is recorded"
                ));
            }
            None => found.push(format!("unknown: no customer has placed order {number}")),
            Some(_) => {}
        }
    }
    for (item, before) in stock {
        let goods = books.deliveries.values().flatten();
        let sold: i64 = goods.filter(|goods| goods.0 == *item).map(|goods| goods.1).sum();
        let left = books.free.get(item).copied().unwrap_or_default();
        if sold + left != *before || left < 0 {
            found.push(format!(
                "wrong stock: {item} had {before}, of which {sold} are sold and {left} are left"
            ));
        }
    }
    if books.orders.is_empty() {
        found.push("nothing sold: no order was placed, so this run proves nothing".to_owned());
    }
    found
}

fn list(goods: Option<&Vec<ItemCount>>) -> String {
    let goods = goods.into_iter().flatten();
    let goods: Vec<String> = goods
        .map(|(item, quantity)| format!("{quantity} {item}"))
        .collect();
    match goods.is_empty() {
        true => "nothing".to_owned(),
        false => goods.join(" and "),
    }
}
