//! The violations that an audit can find.

use std::fmt;

use thiserror::Error;
use unanimo_core::TransactionId;

use crate::plural::counted;
use crate::{AccountId, BankName, Operation};

/// Identifies a transfer in a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferReference {
    /// The transfer's row in the input file.
    pub row: u64,
    /// The transfer's key in the input.
    pub key: String,
    /// The transaction that carried the transfer.
    pub transaction: TransactionId,
}

impl fmt::Display for TransferReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            row,
            key,
            transaction,
        } = self;
        write!(f, "row {row}, key {key}, transaction {transaction}")
    }
}

/// A broken guarantee that the checks found in a run.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Violation {
    /// The initiator and the coordinators disagree on an outcome.
    #[error(
        "outcome differs: {culprit}: the initiator received {received}, the coordinators have {recorded}"
    )]
    OutcomeDiffers {
        /// The transfer with two outcomes.
        culprit: TransferReference,
        /// The outcome that the initiator received.
        received: String,
        /// The coordinators' decision.
        recorded: String,
    },
    /// A committed transfer was applied at one bank only.
    #[error("half committed: {culprit}: it committed, but {missing} does not have it")]
    HalfCommitted {
        /// The transfer that one bank lacks.
        culprit: TransferReference,
        /// The bank that lacks the transfer.
        missing: BankName,
    },
    /// A committed transfer was applied at no bank.
    #[error("not applied: {culprit}: it committed, but no bank has it")]
    NotApplied {
        /// The transfer that left no effect.
        culprit: TransferReference,
    },
    /// A transfer that did not commit was applied.
    #[error("effect without commit: {culprit}: {bank} has it, but the outcome is {outcome}")]
    EffectWithoutCommit {
        /// The transfer that should have had no effect.
        culprit: TransferReference,
        /// The bank that applied the transfer.
        bank: BankName,
        /// The transaction's outcome, as text for the message.
        outcome: String,
    },
    /// A bank applied an operation other than the requested one.
    #[error("wrong effect: {culprit}: {bank} applied {found:?} instead of {expected:?}")]
    WrongEffect {
        /// The transfer that was applied wrongly.
        culprit: TransferReference,
        /// The bank that applied the operation.
        bank: BankName,
        /// The requested operation; None if the bank is not a member.
        expected: Option<Operation>,
        /// The applied operation.
        found: Operation,
    },
    /// A bank applied an operation that was never submitted.
    #[error(
        "unrequested effect: {bank} applied {found:?} in transaction {transaction}, which was not submitted"
    )]
    UnrequestedEffect {
        /// The bank that applied the operation.
        bank: BankName,
        /// The transaction under which it was applied.
        transaction: TransactionId,
        /// The applied operation.
        found: Operation,
    },
    /// A balance does not match the ledger.
    #[error("balance differs: {account} has {actual} cents, but its ledger implies {expected} cents")]
    BalanceDiffers {
        /// The account whose balance and ledger disagree.
        account: AccountId,
        /// The opening balance plus all ledger entries.
        expected: i128,
        /// The balance that the bank has, in cents.
        actual: i128,
    },
    /// An account was added or removed.
    #[error("accounts differ: {account} is {}", if *.appeared { "new" } else { "gone" })]
    AccountsDiffer {
        /// The account that appeared or vanished.
        account: AccountId,
        /// True if the account appeared, false if it vanished.
        appeared: bool,
    },
    /// The sum of all balances has increased.
    #[error("money created: {cents} cents more than before")]
    MoneyCreated {
        /// The increase of the sum.
        cents: u128,
    },
    /// The sum of all balances has decreased.
    #[error("money destroyed: {cents} cents less than before")]
    MoneyDestroyed {
        /// The decrease of the sum.
        cents: u128,
    },
    /// Every member had prepared durably, and the decision was Abort.
    #[error(
        "aborted fully prepared: {transaction}: every participating bank has the promise in its journal, the outcome is {outcome}"
    )]
    AbortedFullyPrepared {
        /// The transfer or audit.
        transaction: TransactionId,
        /// The transaction's outcome, as text for the message.
        outcome: String,
    },
    /// An audit read a wrong sum.
    #[error("wrong audit: audit {transaction} saw {found} cents in total, but there are {expected}")]
    WrongAudit {
        /// The id of the audit's transaction.
        transaction: TransactionId,
        /// The sum that the audit read.
        found: u128,
        /// The expected sum.
        expected: u128,
    },
    /// A bank recorded no sum for a committed audit, or recorded a sum for an aborted audit.
    #[error("half an audit: the outcome of audit {transaction} is {outcome}, but {bank} has {} sum for it", if *.has_sum { "a" } else { "no" })]
    HalfAudit {
        /// The id of the audit's transaction.
        transaction: TransactionId,
        /// The transaction's outcome, as text for the message.
        outcome: String,
        /// The bank that contradicts the outcome.
        bank: BankName,
        /// Whether the bank has a sum.
        has_sum: bool,
    },
    /// The auditor and the coordinators disagree on an outcome.
    #[error(
        "outcome differs: audit {transaction}: the auditor received {received}, the coordinators have {recorded}"
    )]
    AuditOutcomeDiffers {
        /// The id of the audit's transaction.
        transaction: TransactionId,
        /// The outcome that the auditor received.
        received: String,
        /// The coordinators' decision.
        recorded: String,
    },
    /// A bank has applied a transaction more than once.
    #[error("applied twice: {bank} has several ledger entries of transaction {transaction}")]
    AppliedTwice {
        /// The bank whose ledger has the duplicates.
        bank: BankName,
        /// The transaction with several ledger entries.
        transaction: TransactionId,
    },
    /// A database still has prepared transactions, with their locks, although every transaction is decided.
    #[error(
        "left prepared: the database of {bank} has {}",
        counted(*count, "prepared transaction", "prepared transactions")
    )]
    LeftPrepared {
        /// The bank whose database holds the locks.
        bank: BankName,
        /// How many transactions are still prepared.
        count: u64,
    },
    /// A participant refused messages that the protocol does not allow.
    #[error(
        "refused messages: the participant of {bank} refused {} the protocol's rules",
        counted(*count, "message that breaks", "messages that break")
    )]
    RefusedMessages {
        /// The bank whose participant refused the messages.
        bank: BankName,
        /// How many messages were refused.
        count: u64,
    },
}
