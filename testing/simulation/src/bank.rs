//! The resource manager: one account. Held money is unavailable to other transactions, and each commit is
//! applied once.
//!
//! It is not the reference bank of `examples/bank-transfer`, which is asynchronous and writes to a real disk.
//! Here each call is a step of the event loop, and the schedule decides which changes a crash loses.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use unanimo_core::participant::must_apply;
use unanimo_core::{Operation, Reason, Resolution, TransactionId};

use crate::schedule::Move;

/// The bank's persistent state. Changes are atomic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Books {
    pub(crate) balance: i64,
    /// Committed transactions.
    pub(crate) applied: BTreeSet<TransactionId>,
}

/// An account with its holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bank {
    pub(crate) books: Books,
    /// The pending balance change of each joined or prepared branch. Lost in a crash.
    holds: BTreeMap<TransactionId, i64>,
}

impl Bank {
    pub(crate) fn new(balance: i64) -> Self {
        Self {
            books: Books {
                balance,
                applied: BTreeSet::new(),
            },
            holds: BTreeMap::new(),
        }
    }

    pub(crate) const fn holds(&self) -> &BTreeMap<TransactionId, i64> {
        &self.holds
    }

    /// The available balance.
    fn free(&self) -> i64 {
        let held_debits: i64 = self.holds.values().filter(|by| **by < 0).sum();
        self.books.balance + held_debits
    }

    /// Prepares an operation, in addition to the transaction's existing hold.
    pub(crate) fn prepare(&mut self, transaction: TransactionId, operation: &Operation) -> Resolution {
        let text = std::str::from_utf8(operation.as_bytes()).unwrap_or("");
        match Move::parse(text) {
            Some(Move::By(by)) if by < 0 && self.free() + by < 0 => Resolution::No {
                reason: match self.books.balance + by {
                    ..0 => Reason::refuse(self.books.balance),
                    _ => Reason::busy("the amount is held"),
                },
            },
            Some(Move::By(by)) => {
                let held = self.holds.entry(transaction).or_insert(0);
                *held += by;
                Resolution::Yes {
                    redo: Bytes::from(held.to_string().into_bytes()),
                    result: None,
                }
            }
            Some(Move::Read) => Resolution::ReadOnly,
            Some(Move::Refused) | None => Resolution::No {
                reason: "refused".into(),
            },
        }
    }

    /// Restores the hold of a prepared branch, at recovery.
    pub(crate) fn restore(&mut self, transaction: TransactionId, redo: &[u8]) {
        self.holds.insert(transaction, amount(redo));
    }

    /// Applies a prepared branch; false if it was applied before.
    pub(crate) fn commit(&mut self, transaction: TransactionId, redo: &[u8]) -> bool {
        self.holds.remove(&transaction);
        let first = self.books.applied.insert(transaction);
        if must_apply(!first) {
            self.books.balance += amount(redo);
        }
        first
    }

    /// Releases the hold.
    pub(crate) fn abort(&mut self, transaction: TransactionId) {
        self.holds.remove(&transaction);
    }

    /// Drops volatile state.
    pub(crate) fn crash(&mut self) {
        self.holds.clear();
    }
}

fn amount(redo: &[u8]) -> i64 {
    let text = std::str::from_utf8(redo).ok();
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use unanimo_core::Timestamp;

    fn transaction(n: u64) -> TransactionId {
        TransactionId::first_at(Timestamp::from_unix_ms(n))
    }

    fn operation(text: &str) -> Operation {
        Operation::new(text.to_owned().into_bytes())
    }

    #[test]
    fn holds_prevent_double_spending_and_commit_is_idempotent() {
        let mut bank = Bank::new(10);
        let first = bank.prepare(transaction(1), &operation("-7"));
        assert!(matches!(first, Resolution::Yes { redo , ..} if redo == "-7"));
        let second = bank.prepare(transaction(2), &operation("-4"));
        assert!(matches!(second, Resolution::No { .. }));
        bank.crash();
        bank.restore(transaction(1), b"-7");
        assert!(matches!(
            bank.prepare(transaction(2), &operation("-4")),
            Resolution::No { .. }
        ));
        assert!(bank.commit(transaction(1), b"-7"));
        assert!(!bank.commit(transaction(1), b"-7"));
        assert_eq!(bank.books.balance, 3);
        assert_eq!(bank.holds().len(), 0);
    }

    #[test]
    fn holds_accumulate() {
        let mut bank = Bank::new(10);
        bank.prepare(transaction(1), &operation("-7"));
        let more = bank.prepare(transaction(1), &operation("-3"));
        assert!(matches!(more, Resolution::Yes { redo , ..} if redo == "-10"));
        bank.abort(transaction(1));
        assert_eq!(bank.free(), 10);
    }
}
