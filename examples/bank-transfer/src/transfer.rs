//! The application: it moves money from one account to another.
//!
//! A transfer between the banks is a debit at one and a credit at the other. Two plain calls would not do: if
//! the application or a bank crashed between them, money would vanish. So the application submits both
//! operations to the coordinators as one transaction, and they see to it that both banks apply theirs or
//! neither does. The application has nothing to clean up after a crash. This one does not store its
//! transaction ids, so it would pay twice if it repeated a transfer after its own restart. An application
//! that retries after a restart uses [`Client::submit_with_key`] instead of a new id.

use std::time::Duration;

use unanimo_client::{
    Client, Decision, Operation as BranchOperation, ParticipantId, SubmitError, TransactionId,
};

use crate::{AccountId, BankName, Cents, Operation};

/// An order to move money: one row of the input file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The row's line number in the file, from 1.
    pub row: u64,
    /// The debited account.
    pub from: AccountId,
    /// The credited account, different from `from`.
    pub to: AccountId,
    /// The transferred amount.
    pub amount: Cents,
    /// Names the transfer in the report; unique in its file. It is not an idempotency key.
    pub key: String,
}

/// Runs a transfer as one transaction, and waits for its outcome.
pub async fn submit_transfer(client: &Client, transfer: Transfer, timeout: Duration) -> SubmittedTransfer {
    // If the leader dies, the client repeats its call with this id, so the transfer happens at most once.
    let transaction = client.new_transaction();
    let branches = branches(transfer.from, transfer.to, transfer.amount);
    let answer = client.submit(transaction, branches, timeout).await;
    SubmittedTransfer {
        transfer,
        transaction,
        received: answer.into(),
    }
}

/// The branches of a transfer's transaction: for each bank, its name as a participant and its operation as
/// bytes.
pub fn branches(from: AccountId, to: AccountId, amount: Cents) -> Vec<(ParticipantId, BranchOperation)> {
    operations(from, to, amount)
        .into_iter()
        .map(|(bank, operation)| (bank.participant(), BranchOperation::new(operation.encode())))
        .collect()
}

/// What each bank has to do for a transfer. A transfer within one bank is a single operation.
pub fn operations(from: AccountId, to: AccountId, amount: Cents) -> Vec<(BankName, Operation)> {
    if from.bank() == to.bank() {
        return vec![(from.bank(), Operation::Transfer { from, to, amount })];
    }
    let debit = Operation::Debit {
        account: from,
        amount,
    };
    let credit = Operation::Credit { account: to, amount };
    vec![(from.bank(), debit), (to.bank(), credit)]
}

/// What the application knows after its call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubmitOutcome {
    /// The transaction committed, or it aborted. An abort has its reason, such as a bank's
    /// `insufficient funds`.
    Decided(Decision),
    /// The coordinators refused the transaction before it started, so nothing happened.
    Refused(String),
    /// No answer came, usually within the timeout. This is not an abort: the transaction may have committed.
    /// [`Client::outcome`] tells later.
    Unknown(String),
}

impl From<Result<Decision, SubmitError>> for SubmitOutcome {
    fn from(answer: Result<Decision, SubmitError>) -> Self {
        match answer {
            Ok(decision) => Self::Decided(decision),
            Err(error @ SubmitError::Refused { .. }) => Self::Refused(error.to_string()),
            Err(error) => Self::Unknown(error.to_string()),
        }
    }
}

impl SubmitOutcome {
    /// The decision, if one was received.
    pub fn decision(&self) -> Option<&Decision> {
        match self {
            Self::Decided(decision) => Some(decision),
            Self::Refused(_) | Self::Unknown(_) => None,
        }
    }
}

/// A transfer with its outcome, as the audit needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubmittedTransfer {
    /// The requested transfer.
    pub transfer: Transfer,
    /// The transfer's transaction id, the same for all retries.
    pub transaction: TransactionId,
    /// The received outcome.
    pub received: SubmitOutcome,
}
