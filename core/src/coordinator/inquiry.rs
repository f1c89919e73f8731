//! Inquiries of branches in doubt (R5, R6).

use super::{Freshness, Node, Refusal, check_age, may_have_lost, unknown};
use crate::mutants::{self, Mutant};
use crate::table::View as _;
use crate::{AbortReason, Decision, Members, ParticipantId, RequestHash, TransactionId};

/// The next step of a leader for an inquiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InquiryStep {
    /// Answer with this decision.
    Answer(Decision),
    /// Call [`inquire`] again after a read barrier: a deposed leader must not adopt a transaction that its
    /// successor runs or has decided.
    ReadBarrier,
    /// The transaction is active: the branch inquires again later.
    Undecided,
    /// Adopt the transaction: request the votes of its members again, and record the decision before any
    /// answer.
    Adopt,
}

/// The decision for a branch in doubt, if this node knows it.
pub fn known_decision<N: Node>(
    node: &N,
    transaction: TransactionId,
    asked: RequestHash,
) -> Result<Option<Decision>, N::Error> {
    let table = node.table();
    // Read the horizon before the record. In the other order, a replica that catches up could apply the
    // decision and the watermark between the reads, and the transaction would look closed without a record.
    let horizon = table.horizon()?;
    if let Some(record) = table.record(transaction)? {
        // The record is for another request under the id, but the lost cluster may have committed the
        // inquirer's request.
        if !record.is_for(asked)
            && let Some(settings) = table.settings()?
            && settings.may_have_lost(transaction)
            && record.recorded >= settings.since
        {
            return Err(Refusal::Lost { transaction }.into());
        }
        return Ok(Some(record.decision_for(asked)));
    }
    if !horizon.has_closed(transaction) {
        return Ok(None);
    }
    if may_have_lost(node, transaction)? {
        return Err(Refusal::Lost { transaction }.into());
    }
    // The cluster keeps a commit until every member has acknowledged it, and this member has not (R7). So the
    // transaction was aborted or never decided, and a closed transaction cannot commit.
    Ok(Some(Decision::Abort(AbortReason::Presumed)))
}

/// Refuses a participant whose [data is lost](crate::table::RegistryEntry::of_lost). A copy of its data may
/// still be in doubt about commits that the cluster has forgotten. Without a record, the cluster would
/// wrongly answer Abort.
///
/// Call this after looking up the decisions. The cluster forgets such commits only after it has removed the
/// participant, so if the lookup missed one, this check sees the removal.
pub fn check_inquirer<N: Node>(node: &N, inquirer: &ParticipantId) -> Result<(), N::Error> {
    match node.table().registration(inquirer)? {
        Some(known) if known.is_lost() => Err(unknown(inquirer).into()),
        Some(_) | None => Ok(()),
    }
}

/// Answers a branch in doubt, or adopts its transaction.
pub fn inquire<N: Node>(
    node: &N,
    transaction: TransactionId,
    asked: RequestHash,
    members: &Members,
    freshness: Freshness,
) -> Result<InquiryStep, N::Error> {
    // Read the horizon before the record, so that a closed transaction is answered and never adopted.
    let horizon = node.table().horizon()?;
    if let Some(decision) = known_decision(node, transaction, asked)? {
        return Ok(InquiryStep::Answer(decision));
    }
    let presumed = InquiryStep::Answer(Decision::Abort(AbortReason::Presumed));
    if node.is_active(transaction) {
        return Ok(if mutants::is_on(Mutant::M5) {
            presumed
        } else {
            InquiryStep::Undecided
        });
    }
    if freshness == Freshness::Applied {
        return Ok(InquiryStep::ReadBarrier);
    }
    if mutants::is_on(Mutant::M4) {
        return Ok(presumed);
    }
    // Adoption creates a record, so an id that is too far ahead is refused: its record would be retained for
    // too long (R7).
    check_age(transaction, horizon, node.future_tolerance(), || {
        node.majority_time()
    })?;
    // Accepts removed members too: one may have voted Yes before its removal, and the others need a decision.
    for participant in members {
        if node.table().witness(participant)?.is_none() {
            return Err(unknown(participant).into());
        }
    }
    Ok(InquiryStep::Adopt)
}
