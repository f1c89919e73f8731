//! The parameters of a new transaction's task.

use std::time::Duration;

use unanimo_core::coordinator::AnswerWhen;
use unanimo_core::{Members, RequestHash, TransactionId};

use crate::driver::transaction_usage::InFlightSlot;

/// A transaction to be started.
pub(crate) struct NewTransaction {
    pub(crate) transaction: TransactionId,
    pub(crate) members: Members,
    pub(crate) request_hash: RequestHash,
    pub(crate) operation_bytes: usize,
    pub(crate) voting_timeout: Duration,
    pub(crate) answer_when: AnswerWhen,
    /// None if the slot has yet to be reserved.
    pub(crate) slot: Option<InFlightSlot>,
}
