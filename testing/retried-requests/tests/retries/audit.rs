//! Compares the databases with the callers' answers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::Value;

use crate::deployment::connect;
use crate::load::{INSUFFICIENT_FUNDS, LIMIT, Load, OVER_LIMIT, accounts};

/// The rows of a table with a reference and an amount.
pub(crate) type Rows = Vec<(String, i64)>;

pub(crate) async fn rows(url: &str, query: &str) -> Rows {
    let rows = connect(url).await.query(query, &[]).await.unwrap();
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

/// `books` are the tables that need one row for each committed payment, and no other.
pub(crate) async fn audit(load: &Load, wallet: &str, books: &[(&str, Rows)]) {
    let closing = BTreeMap::from_iter(rows(wallet, "select name, cents from accounts").await);
    let mut paid = Vec::new();
    for (payment, (status, body)) in load.answers() {
        match (status, body.as_str()) {
            (201, body) => {
                assert!(payment.cents <= LIMIT, "{payment:?} was not refused");
                let body: Value = serde_json::from_str(body).unwrap();
                paid.push((body["balance"].as_i64().unwrap(), payment));
            }
            // Balances only fall, so an account that could not pay still cannot.
            (402, INSUFFICIENT_FUNDS) => assert!(closing[&payment.payer] < payment.cents, "{payment:?}"),
            (402, OVER_LIMIT) => assert!(payment.cents > LIMIT, "{payment:?}"),
            _ => panic!("{payment:?} got {status} {body}"),
        }
    }

    // The answered balances lead from the opening balance to the closing one. A debit that is doubled, lost,
    // or left by a refused payment breaks that sequence.
    let mut balances = BTreeMap::from_iter(accounts());
    paid.sort_by_key(|(balance, _)| Reverse(*balance));
    for (answered, payment) in &paid {
        let balance = balances.get_mut(&payment.payer).unwrap();
        *balance -= payment.cents;
        assert_eq!(answered, balance, "the balance after {payment:?}");
    }
    for (account, balance) in &balances {
        assert_eq!(closing[account], *balance, "the closing balance of {account}");
    }

    let opening: i64 = accounts().map(|(_, cents)| cents).sum();
    let spent = opening - closing.values().sum::<i64>();
    for (book, rows) in books {
        let mut amounts = BTreeMap::<&str, Vec<i64>>::new();
        for (key, cents) in rows {
            amounts.entry(key).or_default().push(*cents);
        }
        for (_, payment) in &paid {
            let found = amounts.remove(payment.reference.as_str()).unwrap_or_default();
            assert_eq!(found, [payment.cents], "the rows of {payment:?} in {book}");
        }
        assert!(amounts.is_empty(), "{book} has rows of unpaid keys: {amounts:?}");
        assert_eq!(
            rows.iter().map(|(_, cents)| cents).sum::<i64>(),
            spent,
            "the money in {book}"
        );
    }
}
