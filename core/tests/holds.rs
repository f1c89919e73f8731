//! The events that end a hold, and how an operation names holds.

#![allow(clippy::unwrap_used)]

mod selected_mutant;

use unanimo_core::{Cause, Hold, HoldId, Operation, Timestamp, TransactionId, Vote, holds_of};

fn transaction(n: u64) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(n), 0)
}

/// R3: a promised hold does not expire.
#[test]
fn only_the_decision_ends_a_hold_that_a_transaction_has_promised() {
    selected_mutant::plant();
    for is_overdue in [false, true] {
        let open = Hold {
            promised_by: None,
            is_overdue,
        };
        assert_eq!(open.has_expired(), is_overdue);
        assert!(open.may_be_released() && open.may_be_promised_by(transaction(1)));
        let promised = Hold {
            promised_by: Some(transaction(1)),
            is_overdue,
        };
        assert!(!promised.has_expired() && !promised.may_be_released());
        assert!(promised.may_be_promised_by(transaction(1)));
        assert!(!promised.may_be_promised_by(transaction(2)));
    }
}

#[test]
fn a_taken_hold_is_busy_and_a_missing_one_is_not() {
    let hold = HoldId::new("cart-7").unwrap();
    let vote = |promised_by: Option<u64>| {
        let state = Hold {
            promised_by: promised_by.map(transaction),
            is_overdue: true,
        };
        Hold::vote(&hold, Some(state), transaction(1))
    };
    assert_eq!([vote(None), vote(Some(1))], [Vote::Yes, Vote::Yes]);
    let is_busy = |vote: Vote| matches!(vote, Vote::No { reason } if reason.cause() == Cause::Busy);
    assert!(is_busy(vote(Some(2))));
    let gone = Hold::vote(&hold, None, transaction(1));
    assert!(gone != Vote::Yes && !is_busy(gone));
}

#[test]
fn only_an_operation_with_the_prefix_names_holds() {
    let holds = ["cart-7.sofa", "cart-7.lamp"].map(|name| HoldId::new(name).unwrap());
    let operation = Operation::of_holds(&holds);
    assert_eq!(operation.as_bytes(), b"unanimo-holds cart-7.sofa cart-7.lamp");
    // Sorted, so that transactions that take over the same holds cannot deadlock.
    let named = holds_of(operation.as_bytes()).unwrap().unwrap();
    assert!(named.iter().eq([&holds[1], &holds[0]]));
    for other in ["", "{\"item\": \"lamp\"}", "unanimo-holds"] {
        assert_eq!(holds_of(other.as_bytes()), None, "{other}");
    }
    for malformed in ["", " ", "a  b", "a b ", "Cart"] {
        let operation = format!("unanimo-holds {malformed}");
        assert!(holds_of(operation.as_bytes()).unwrap().is_err(), "{malformed}");
    }
    assert!(holds_of(b"unanimo-holds \xff").unwrap().is_err());
    assert!(holds_of(Operation::of_holds([]).as_bytes()).unwrap().is_err());
}

#[test]
fn each_hold_has_a_stable_placeholder_transaction_id() {
    let [first, second] = ["a", "b"].map(|name| Hold::placeholder_transaction(&HoldId::new(name).unwrap()));
    assert_eq!(Hold::placeholder_transaction(&HoldId::new("a").unwrap()), first);
    assert_ne!(first, second);
    assert_eq!(first.timestamp(), Timestamp::default());
}
