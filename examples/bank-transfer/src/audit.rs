//! The audit after a run: did every transfer happen exactly once or not at all?
//!
//! A constant total proves little: a transfer that is lost whole, or applied twice whole, leaves it
//! unchanged. So the audit compares three parties that keep their records independently: the application, the
//! coordinators and the banks.
//!
//! 1. The outcome that the application received is the one that the coordinators recorded.
//! 2. A committed transfer is in the ledger of each of its banks, and any other transfer is in no ledger.
//! 3. The ledgers have nothing else.
//! 4. Each balance is its opening balance plus its ledger entries.
//! 5. The sum of all balances is unchanged.
//!
//! The audit does no IO, so that tests can plant any violation in its input.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;
use unanimo_client::{Decision, TransactionId};

use crate::transfer::{SubmitOutcome, SubmittedTransfer, operations};
use crate::{AccountId, BankName, Cents, Operation};

/// What the three parties have recorded, once no transaction is open.
#[derive(Clone, Debug, Default)]
pub struct Records {
    /// The application's transfers, with the outcomes that it received.
    pub submitted: Vec<SubmittedTransfer>,
    /// The coordinators' decisions. A missing transaction is undecided.
    pub recorded: BTreeMap<TransactionId, Decision>,
    /// The ledger of each bank: operations by transaction.
    pub ledgers: BTreeMap<BankName, BTreeMap<TransactionId, Operation>>,
    /// The balances before the first transfer.
    pub opening: BTreeMap<AccountId, Cents>,
    /// The balances after the last transfer.
    pub closing: BTreeMap<AccountId, Cents>,
}

/// A broken guarantee. The text before the first colon is its kind, such as `half committed`.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Violation(pub String);

/// Finds all violations in the records.
pub fn audit_records(records: &Records) -> Vec<Violation> {
    let mut found = Vec::new();
    for submitted in &records.submitted {
        check_transfer(records, submitted, &mut found);
    }
    check_nothing_else_happened(records, &mut found);
    check_balances(records, &mut found);
    let (before, after) = (total(&records.opening), total(&records.closing));
    if after > before {
        found.push(format!(
            "money created: {} cents more than before",
            after - before
        ));
    }
    if after < before {
        found.push(format!(
            "money destroyed: {} cents less than before",
            before - after
        ));
    }
    found.into_iter().map(Violation).collect()
}

/// Checks that the application, the coordinators and the ledgers agree on one transfer.
fn check_transfer(records: &Records, submitted: &SubmittedTransfer, found: &mut Vec<String>) {
    let SubmittedTransfer {
        transfer,
        transaction,
        received,
    } = submitted;
    let culprit = format!(
        "row {}, key {}, transaction {transaction}",
        transfer.row, transfer.key
    );
    let recorded = records.recorded.get(transaction);
    if !agree(received, recorded) {
        let (received, recorded) = (describe(received), describe_recorded(recorded));
        found.push(format!(
            "outcome differs: {culprit}: the initiator received {received}, the coordinators have {recorded}"
        ));
    }

    let entry = |bank: &BankName| records.ledgers.get(bank)?.get(transaction);
    // If either party reports a commit, the ledgers must have its effects.
    let mut decisions = [recorded, received.decision()].into_iter().flatten();
    if !decisions.any(Decision::is_commit) {
        for bank in BankName::ALL.iter().filter(|bank| entry(bank).is_some()) {
            let outcome = recorded.map_or_else(|| describe(received), Decision::to_string);
            found.push(format!(
                "effect without commit: {culprit}: {bank} has it, but the outcome is {outcome}"
            ));
        }
        return;
    }

    let requested = BTreeMap::from_iter(operations(transfer.from, transfer.to, transfer.amount));
    let missing = Vec::from_iter(requested.keys().filter(|bank| entry(bank).is_none()));
    if missing.len() == requested.len() {
        found.push(format!(
            "not applied: {culprit}: it committed, but no bank has it"
        ));
    } else if let [bank] = missing[..] {
        found.push(format!(
            "half committed: {culprit}: it committed, but {bank} does not have it"
        ));
    }
    for bank in &BankName::ALL {
        let expected = requested.get(bank);
        if let Some(applied) = entry(bank).filter(|&applied| Some(applied) != expected) {
            found.push(format!(
                "wrong effect: {culprit}: {bank} applied {applied:?} instead of {expected:?}"
            ));
        }
    }
}

/// Checks that every ledger entry belongs to a submitted transfer.
fn check_nothing_else_happened(records: &Records, found: &mut Vec<String>) {
    let submitted = BTreeSet::from_iter(records.submitted.iter().map(|submitted| submitted.transaction));
    for (bank, ledger) in &records.ledgers {
        for (transaction, applied) in ledger.iter().filter(|(id, _)| !submitted.contains(id)) {
            found.push(format!(
                "unrequested effect: {bank} applied {applied:?} in transaction {transaction}, which was not submitted"
            ));
        }
    }
}

/// Checks every balance against the opening balance and the ledger. Only this check finds an entry that was
/// applied twice.
fn check_balances(records: &Records, found: &mut Vec<String>) {
    let Records { opening, closing, .. } = records;
    let mut expected: BTreeMap<AccountId, i128> = BTreeMap::new();
    for &account in BTreeSet::from_iter(opening.keys().chain(closing.keys())) {
        match (opening.contains_key(&account), closing.contains_key(&account)) {
            (false, _) => found.push(format!("accounts differ: {account} is new")),
            (_, false) => found.push(format!("accounts differ: {account} is gone")),
            (true, true) => {}
        }
        expected.insert(account, balance(opening, account));
    }
    for operation in records.ledgers.values().flat_map(BTreeMap::values) {
        let amount = i128::from(operation.amount().get());
        if let Some(account) = operation.debited() {
            *expected.entry(account).or_default() -= amount;
        }
        if let Some(account) = operation.credited() {
            *expected.entry(account).or_default() += amount;
        }
    }
    for (account, expected) in expected {
        let actual = balance(closing, account);
        if actual != expected {
            found.push(format!(
                "balance differs: {account} has {actual} cents, but its ledger implies {expected} cents"
            ));
        }
    }
}

fn balance(accounts: &BTreeMap<AccountId, Cents>, account: AccountId) -> i128 {
    accounts.get(&account).map_or(0, |balance| balance.get().into())
}

/// The sum of these balances, in cents.
pub fn total(accounts: &BTreeMap<AccountId, Cents>) -> u128 {
    accounts.values().map(|balance| u128::from(balance.get())).sum()
}

/// Whether the reported outcome matches the coordinators' decision.
pub fn agree(received: &SubmitOutcome, recorded: Option<&Decision>) -> bool {
    match (received, recorded) {
        (SubmitOutcome::Decided(received), Some(recorded)) => received == recorded,
        (SubmitOutcome::Decided(_), None) | (SubmitOutcome::Refused(_), Some(_)) => false,
        // An unknown outcome is consistent with any decision.
        (SubmitOutcome::Refused(_), None) | (SubmitOutcome::Unknown(_), _) => true,
    }
}

/// The coordinators' decision, for the text of a violation.
pub fn describe_recorded(recorded: Option<&Decision>) -> String {
    recorded.map_or_else(|| "no decision".to_owned(), Decision::to_string)
}

/// The application's outcome, for the text of a violation.
pub fn describe(received: &SubmitOutcome) -> String {
    match received {
        SubmitOutcome::Decided(decision) => decision.to_string(),
        SubmitOutcome::Refused(message) => message.clone(),
        SubmitOutcome::Unknown(_) => "unknown".to_owned(),
    }
}
