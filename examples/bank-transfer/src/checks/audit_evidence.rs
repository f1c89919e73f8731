//! The evidence that an audit compares.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::{Decision, Timestamp, TransactionId};

use crate::workload::auditor::SubmittedAudit;
use crate::workload::load::{SubmitOutcome, SubmittedTransfer};
use crate::{AccountId, BankName, Cents, Operation};

/// The input of the audit.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// Opening balances.
    pub opening: BTreeMap<AccountId, Cents>,
    /// Closing balances.
    pub closing: BTreeMap<AccountId, Cents>,
    /// The ledger of each bank: operations by transaction.
    pub ledgers: BTreeMap<BankName, BTreeMap<TransactionId, Operation>>,
    /// The submitted transfers with the outcomes that the initiator received.
    pub submitted: Vec<SubmittedTransfer>,
    /// The coordinators' decisions. A missing transaction is undecided.
    pub recorded: BTreeMap<TransactionId, Decision>,
    /// The audits submitted during the transfers, with the outcomes that the auditor received.
    pub audits: Vec<SubmittedAudit>,
    /// The sum that each bank recorded for each committed audit.
    pub sums: BTreeMap<BankName, BTreeMap<TransactionId, u64>>,
    /// The transactions that each bank promised before it voted No and before any bank received their
    /// decision, with the time just before the promise was recorded.
    pub promised: BTreeMap<BankName, BTreeMap<TransactionId, Timestamp>>,
    /// Transactions with more than one entry in a bank's ledger.
    pub repeated: BTreeMap<BankName, BTreeSet<TransactionId>>,
    /// The number of transactions that each database still has prepared.
    pub left_prepared: BTreeMap<BankName, u64>,
    /// Messages that each bank's participant refused as protocol violations.
    pub refused_messages: BTreeMap<BankName, u64>,
}

pub(crate) fn total(accounts: &BTreeMap<AccountId, Cents>) -> u128 {
    accounts.values().map(|balance| u128::from(balance.get())).sum()
}

/// Whether the reported outcome matches the coordinators' decision.
pub(crate) fn agree(received: &SubmitOutcome, recorded: Option<&Decision>) -> bool {
    match (received, recorded) {
        (SubmitOutcome::Decided(received), Some(recorded)) => received == recorded,
        (SubmitOutcome::Decided(_), None) | (SubmitOutcome::Refused(_), Some(_)) => false,
        // An unknown outcome is consistent with any decision.
        (SubmitOutcome::Refused(_), None) | (SubmitOutcome::Unknown(_), _) => true,
    }
}

pub(crate) fn describe_recorded(recorded: Option<&Decision>) -> String {
    recorded.map_or_else(|| "no decision".to_owned(), Decision::to_string)
}

pub(crate) fn describe(received: &SubmitOutcome) -> String {
    match received {
        SubmitOutcome::Decided(decision) => decision.to_string(),
        SubmitOutcome::Refused(message) => message.clone(),
        SubmitOutcome::Unknown(_) => "unknown".to_owned(),
    }
}
