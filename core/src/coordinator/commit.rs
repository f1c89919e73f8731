//! Requests of initiators: commit, abort, and the outcome (R12).

use std::collections::BTreeMap;

use super::{Freshness, Node, Refusal, are_registered, check_age, may_have_lost};
use crate::mutants::{self, Mutant};
use crate::table::{DecisionRecord, KeyBinding, Proposal, View};
use crate::values::request::check_operation;
use crate::{
    AbortReason, Decision, Limits, Members, Operations, Receipt, Receipts, Request, RequestError,
    RequestHash, Results, Timestamp, Transaction, TransactionEffect, TransactionId,
};

/// A request to commit a transaction.
#[derive(Clone, Copy, Debug)]
pub struct CommitRequest<'a> {
    /// The id to commit under.
    pub transaction: TransactionId,
    /// The hash of the request.
    pub request_hash: RequestHash,
    work: CommitWork<'a>,
}

#[derive(Clone, Copy, Debug)]
enum CommitWork<'a> {
    /// The members get their operations with the Prepare.
    OneShot(&'a Request),
    /// The members got their operations when they joined, except those that are listed here.
    Interactive(&'a Members, &'a Receipts, &'a Operations),
}

impl<'a> CommitRequest<'a> {
    /// A one-shot transaction.
    pub fn one_shot(transaction: TransactionId, request: &'a Request) -> Self {
        Self {
            transaction,
            request_hash: request.hash(),
            work: CommitWork::OneShot(request),
        }
    }

    /// A request for an interactive transaction, whose hash covers only the members: a retry gets the outcome
    /// without the receipts.
    pub fn interactive(transaction: TransactionId, members: &'a Members, receipts: &'a Receipts) -> Self {
        Self::mixed(transaction, members, receipts, const { &Operations::new() })
    }

    /// An interactive request in which some members get an operation with their `Prepare`. The hash covers
    /// these operations, so two requests under one id cannot commit parts of both.
    pub fn mixed(
        transaction: TransactionId,
        members: &'a Members,
        receipts: &'a Receipts,
        operations: &'a Operations,
    ) -> Self {
        Self {
            transaction,
            request_hash: RequestHash::of_members_with(members, operations),
            work: CommitWork::Interactive(members, receipts, operations),
        }
    }

    /// Requests the votes of the interactive transaction that a key is bound to, whose work is unknown.
    pub fn adopting(binding: &KeyBinding, members: &'a Members) -> Self {
        Self {
            request_hash: binding.request_hash,
            ..Self::interactive(binding.transaction, members, const { &Receipts::new() })
        }
    }

    /// The same work under another id.
    #[must_use]
    pub fn under(self, transaction: TransactionId) -> Self {
        Self { transaction, ..self }
    }

    /// The participants that must vote.
    pub fn members(&self) -> &'a Members {
        match self.work {
            CommitWork::OneShot(request) => request.members(),
            CommitWork::Interactive(members, ..) => members,
        }
    }

    /// The total size of the operations or receipts in bytes.
    pub fn operation_bytes(&self) -> usize {
        match self.work {
            CommitWork::OneShot(request) => request.operation_bytes(),
            CommitWork::Interactive(_, receipts, operations) => {
                let operations = operations.values().map(|operation| operation.as_bytes().len());
                receipts.values().map(Receipt::bytes).chain(operations).sum()
            }
        }
    }

    /// The operations of a one-shot transaction.
    pub fn operations(&self) -> Option<&'a Request> {
        match self.work {
            CommitWork::OneShot(request) => Some(request),
            CommitWork::Interactive(..) => None,
        }
    }

    /// Starts the transaction, and asks all members at once.
    pub fn start(&self, deadline: Timestamp) -> (Transaction, Vec<TransactionEffect>) {
        match self.work {
            CommitWork::OneShot(request) => Transaction::submitted(self.transaction, request, deadline),
            CommitWork::Interactive(members, receipts, operations) => Transaction::interactive(
                self.transaction,
                self.request_hash,
                members.clone(),
                (receipts, operations),
                deadline,
            ),
        }
    }

    /// Whether this is a retry that knows only the members of the recorded request.
    fn is_retry_of(&self, recorded: RequestHash) -> bool {
        matches!(self.work, CommitWork::Interactive(members, _, operations) if operations.is_empty() && recorded.is_of_members(members))
    }

    fn check(&self, limits: Limits) -> Result<(), RequestError> {
        match self.work {
            CommitWork::OneShot(request) => request.check(limits),
            CommitWork::Interactive(members, _, operations) => {
                limits.check_members(members.len())?;
                operations
                    .iter()
                    .try_for_each(|(member, operation)| check_operation(member, operation, limits))
            }
        }
    }
}

/// The next step of a leader for a request to commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitStep {
    /// Answer with the recorded decision.
    Answer(Decision),
    /// Call [`commit`] again after a read barrier.
    ReadBarrier,
    /// Join the active transaction, or start it. If a different request is active under the id, call
    /// [`commit`] again after that transaction has ended, because the table may record a decision for either
    /// request.
    JoinOrStart,
}

/// Answers a request to commit from the table, or returns the next step towards running it.
pub fn commit<N: Node>(
    node: &N,
    request: &CommitRequest<'_>,
    freshness: Freshness,
) -> Result<CommitStep, N::Error> {
    let (transaction, asked) = (request.transaction, request.request_hash);
    // Read the horizon before the record. In this order, a closed transaction without a record is certain
    // never to get one.
    let horizon = node.table().horizon()?;
    if let Some(record) = decision_record(node.table(), transaction)? {
        let asked = if request.is_retry_of(record.request_hash) {
            record.request_hash
        } else {
            asked
        };
        return Ok(CommitStep::Answer(recorded_answer(transaction, record, asked)?));
    }
    if !node.is_active(transaction) {
        check_age(transaction, horizon, node.future_tolerance(), || {
            node.majority_time()
        })?;
    }
    // Checked after the record lookup, so that a retry gets its decision even if the limits were lowered.
    request.check(node.limits()).map_err(Refusal::from)?;
    if are_registered(node, request.members(), freshness)? {
        Ok(CommitStep::JoinOrStart)
    } else {
        Ok(CommitStep::ReadBarrier)
    }
}

/// The answer to a request whose id has this record.
pub fn recorded_answer(
    transaction: TransactionId,
    record: DecisionRecord,
    asked: RequestHash,
) -> Result<Decision, Refusal> {
    if record.is_for(asked) {
        return Ok(record.decision);
    }
    Err(Refusal::Mismatch {
        transaction,
        stored: record.request_hash,
        asked,
    })
}

/// The next step of a leader for a request to abort.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AbortStep {
    /// Answer with the recorded decision.
    Answer(Decision),
    /// Call [`abort`] again after a read barrier.
    ReadBarrier,
    /// Request the abort from the active transaction, and answer with its decision.
    AbortActive,
    /// Propose this decision, and answer with the one that the table records, which may differ.
    Decide(Proposal),
}

/// Aborts a transaction, unless it is decided.
pub fn abort<N: Node>(
    node: &N,
    transaction: TransactionId,
    members: &Members,
    now: Timestamp,
    freshness: Freshness,
) -> Result<AbortStep, N::Error> {
    // Read the horizon before the record, as in `commit`.
    let horizon = node.table().horizon()?;
    if let Some(record) = decision_record(node.table(), transaction)? {
        return Ok(AbortStep::Answer(record.decision));
    }
    if node.is_active(transaction) {
        return Ok(AbortStep::AbortActive);
    }
    check_age(transaction, horizon, node.future_tolerance(), || {
        node.majority_time()
    })?;
    node.limits()
        .check_members(members.len())
        .map_err(Refusal::from)?;
    if !are_registered(node, members, freshness)? {
        return Ok(AbortStep::ReadBarrier);
    }
    let decision = Decision::Abort(AbortReason::Requested);
    if mutants::is_on(Mutant::M4) {
        return Ok(AbortStep::Answer(decision));
    }
    Ok(AbortStep::Decide(Proposal {
        transaction,
        decision,
        results: Results::new(),
        // The request under this id is unknown, so the abort is the outcome of every request (R12).
        request_hash: RequestHash::NONE,
        members: members.clone(),
        unacknowledged: members.clone(),
        witnesses: BTreeMap::new(),
        decided_at: now,
    }))
}

/// Those of `named` to which the recorded abort of a transaction is not delivered, because its record does not
/// have them. An initiator that has lost a reply learns only later who else has joined. They have promised
/// nothing, so telling them only releases their work before its deadline, and needs no record.
pub fn late_members<N: Node>(
    node: &N,
    transaction: TransactionId,
    named: &Members,
) -> Result<Members, N::Error> {
    let record = node.table().record(transaction)?;
    let Some(record) = record.filter(|record| !record.decision.is_commit()) else {
        return Ok(Members::new());
    };
    let mut late = Vec::new();
    for member in named.iter().filter(|member| !record.members.contains(member)) {
        if node.table().is_registered(member)? {
            late.push(member.clone());
        }
    }
    Ok(late.into_iter().collect())
}

/// The next step of a node for a query of the outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutcomeStep {
    /// Answer with the recorded decision.
    Answer(Decision),
    /// Call [`outcome`] again after a read barrier, which only the leader can do.
    ReadBarrier,
    /// The transaction is not decided.
    Undecided,
}

/// The outcome of a transaction. Every node may answer with a decision that it has applied, because decisions
/// never change.
pub fn outcome<N: Node>(
    node: &N,
    transaction: TransactionId,
    freshness: Freshness,
) -> Result<OutcomeStep, N::Error> {
    // Read the horizon before the record, as in `commit`.
    let horizon = node.table().horizon()?;
    if let Some(record) = node.table().record(transaction)? {
        return Ok(OutcomeStep::Answer(record.decision));
    }
    if horizon.has_closed(transaction) {
        let watermark = horizon.watermark;
        return Err(Refusal::Expired {
            transaction,
            watermark,
        }
        .into());
    }
    if freshness == Freshness::Confirmed || mutants::is_on(Mutant::M12) {
        Ok(OutcomeStep::Undecided)
    } else {
        Ok(OutcomeStep::ReadBarrier)
    }
}

/// The next step of a leader for an operator's request to abort.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AbortVotingStep {
    /// Answer with the recorded decision.
    Answer(Decision),
    /// Call [`abort_voting`] again after a read barrier.
    ReadBarrier,
    /// Request the abort from the active transaction, and answer with its decision. A transaction that has
    /// all votes ignores the request.
    AbortActive,
    /// Refuse: no leader runs the transaction, so the votes of its members decide it.
    NotActive,
}

/// Aborts a transaction that waits for votes. A transaction that no leader runs is not aborted: if all its
/// members have promised, it commits at their first inquiry (R6).
///
/// # Errors
///
/// [`Refusal::Lost`] if the transaction is undecided and a lost cluster may have committed it, because an
/// operator's abort could [contradict that commit](super::check_decision).
pub fn abort_voting<N: Node>(
    node: &N,
    transaction: TransactionId,
    freshness: Freshness,
) -> Result<AbortVotingStep, N::Error> {
    let may_be_committed = may_have_lost(node, transaction)?;
    // Check this before reading the record, so that a transaction that ends between the two reads is found by
    // its record.
    let is_active = node.is_active(transaction);
    Ok(match outcome(node, transaction, freshness)? {
        OutcomeStep::Answer(decision) => AbortVotingStep::Answer(decision),
        OutcomeStep::ReadBarrier | OutcomeStep::Undecided if is_active && !may_be_committed => {
            AbortVotingStep::AbortActive
        }
        OutcomeStep::ReadBarrier => AbortVotingStep::ReadBarrier,
        OutcomeStep::Undecided if may_be_committed => return Err(Refusal::Lost { transaction }.into()),
        OutcomeStep::Undecided => AbortVotingStep::NotActive,
    })
}

/// The record of the transaction, if it is decided.
fn decision_record<V: View>(
    table: &V,
    transaction: TransactionId,
) -> Result<Option<DecisionRecord>, V::Error> {
    if mutants::is_on(Mutant::M6) {
        return Ok(None);
    }
    table.record(transaction)
}
