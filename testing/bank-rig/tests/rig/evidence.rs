//! Consistent evidence, in which tests plant violations. Each test file uses a part of this module.

use std::collections::BTreeMap;

use bank_transfer::checks::{Evidence, audit};
use reference_bank::audit::{Records, Violation};
use reference_bank::audit_locks::SubmittedAudit;
use reference_bank::transfer::{SubmitOutcome, SubmittedTransfer, Transfer, operations};
use reference_bank::{AccountId, BankName, Cents, Operation};
use unanimo_core::{AbortReason, Decision, Timestamp, TransactionId};

pub(crate) fn tx(number: u64) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(1_000 + number), 0)
}

pub(crate) fn id(text: &str) -> AccountId {
    text.parse().unwrap()
}

pub(crate) fn cents(cents: u64) -> Cents {
    Cents::new(cents).unwrap()
}

pub(crate) fn no_funds() -> Decision {
    Decision::Abort(AbortReason::VotedNo {
        participant: BankName::North.participant(),
        reason: "insufficient funds: …".into(),
    })
}

pub(crate) fn busy() -> Decision {
    Decision::Abort(AbortReason::VotedNo {
        participant: BankName::South.participant(),
        reason: "busy: transfers are in flight".into(),
    })
}

/// Evidence of a correct run. Each bank opens two accounts of 100 cents. Of three transfers of 10 cents, the
/// first commits between the banks, the second commits within the north bank, and the third, between the
/// banks, aborts. One audit commits and reads 400 cents; another aborts after the north bank has prepared it.
pub(crate) fn evidence() -> Evidence {
    let accounts = ["north-000001", "north-000002", "south-000001", "south-000002"].map(id);
    let opening: BTreeMap<AccountId, Cents> = accounts
        .into_iter()
        .map(|account| (account, cents(100)))
        .collect();
    let mut evidence = Evidence {
        records: Records {
            closing: opening.clone(),
            opening,
            ledgers: BankName::ALL
                .into_iter()
                .map(|bank| (bank, BTreeMap::new()))
                .collect(),
            ..Records::default()
        },
        refused_messages: BankName::ALL.into_iter().map(|bank| (bank, 0)).collect(),
        ..Evidence::default()
    };
    let rows = [
        ("north-000001", "south-000001", Decision::Commit),
        ("north-000001", "north-000002", Decision::Commit),
        ("north-000002", "south-000002", no_funds()),
    ];
    for (row, (from, to, decision)) in rows.into_iter().enumerate() {
        let row = row as u64 + 2;
        let transfer = Transfer {
            row,
            from: id(from),
            to: id(to),
            amount: cents(10),
            key: format!("k{row}"),
        };
        let transaction = tx(row);
        if decision.is_commit() {
            for (bank, operation) in operations(transfer.from, transfer.to, transfer.amount) {
                apply_with_entry(&mut evidence, bank, transaction, operation);
            }
        }
        evidence.records.recorded.insert(transaction, decision.clone());
        evidence.records.submitted.push(SubmittedTransfer {
            transfer,
            transaction,
            received: SubmitOutcome::Decided(decision),
        });
    }
    for (bank, sum) in [(BankName::North, 190), (BankName::South, 210)] {
        evidence.sums.entry(bank).or_default().insert(tx(50), sum);
        let promised = evidence.promised.entry(bank).or_default();
        promised.extend([tx(2), tx(50)].map(promise_at_start));
    }
    let north = evidence.promised.get_mut(&BankName::North).unwrap();
    north.extend([tx(3), tx(4), tx(51)].map(promise_at_start));
    for (audit, decision) in [(tx(50), Decision::Commit), (tx(51), busy())] {
        evidence.records.recorded.insert(audit, decision.clone());
        evidence.audits.push(SubmittedAudit {
            transaction: audit,
            received: SubmitOutcome::Decided(decision),
        });
    }
    evidence
}

/// A promise (a Yes vote) dated at the start of its transaction.
pub(crate) fn promise_at_start(transaction: TransactionId) -> (TransactionId, Timestamp) {
    (transaction, transaction.timestamp())
}

/// Applies an operation to a bank's balances and ledger.
pub(crate) fn apply_with_entry(
    evidence: &mut Evidence,
    bank: BankName,
    transaction: TransactionId,
    operation: Operation,
) {
    evidence
        .records
        .ledgers
        .get_mut(&bank)
        .unwrap()
        .insert(transaction, operation);
    apply(evidence, operation);
}

pub(crate) fn apply(evidence: &mut Evidence, operation: Operation) {
    if let Some(account) = operation.debited() {
        change(evidence, account, -(operation.amount().get() as i64));
    }
    if let Some(account) = operation.credited() {
        change(evidence, account, operation.amount().get() as i64);
    }
}

pub(crate) fn change(evidence: &mut Evidence, account: AccountId, by: i64) {
    let balance = evidence.records.closing.get_mut(&account).unwrap();
    *balance = cents(balance.get().checked_add_signed(by).unwrap());
}

/// The audit's violations after this change of the evidence.
pub(crate) fn planted(plant: impl FnOnce(&mut Evidence)) -> Vec<String> {
    let mut evidence = evidence();
    plant(&mut evidence);
    audit(&evidence)
        .violations
        .iter()
        .map(Violation::to_string)
        .collect()
}

#[track_caller]
pub(crate) fn assert_found(found: &[String], expected: &[&str]) {
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.contains(expected), "{found}\nshould say\n{expected}");
    }
}
