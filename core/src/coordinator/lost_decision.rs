//! Decides transactions that a lost cluster may have decided before this cluster replaced it.
//!
//! A cluster that was restored from a backup lacks the decisions made after the backup. Members may have
//! applied those decisions, and initiators may have received them. So a missing record proves nothing, and an
//! abort for missing votes could contradict a commit. The members' votes still decide most of these
//! transactions (R6):
//!
//! | The members | Decision |
//! |---|---|
//! | all have promised or committed | Commit: no member has aborted |
//! | one has committed | Commit: a No can only come from a read-only member |
//! | one votes No, and the others that may have promised are in doubt | Abort: no member has committed |
//! | anything else, such as an unresponsive member or another request | none, until the members report more or an operator decides |
//!
//! The first No does not decide: it may come from a read-only member, or from a member that knows of an
//! abort. So the leader [awaits all votes](crate::Transaction::await_all_votes).
//!
//! An inquiry alone does not prove that a participant has not committed: if several processes share a
//! journal, one may inquire about a transaction that another has committed. The leader relies on the
//! [report](PromiseReports) in the vote, which comes from the journal.

use std::collections::BTreeMap;

use super::{Node, Refusal};
use crate::table::{Proposal, View as _};
use crate::{AbortReason, Decision, Members, PromiseReports, RequestHash, Timestamp, TransactionId};

/// Whether a transaction without a record may have been decided by the lost cluster that this cluster
/// replaces.
pub fn may_have_lost<N: Node>(node: &N, transaction: TransactionId) -> Result<bool, N::Error> {
    let settings = node.table().settings()?;
    Ok(settings.is_some_and(|settings| settings.may_have_lost(transaction)))
}

/// Checks a decision before a leader proposes it. `reports` are the members' reports from their votes.
///
/// # Errors
///
/// [`Refusal::Lost`] if the decision could contradict that of the lost cluster.
pub fn check_decision<N: Node>(
    node: &N,
    proposal: &Proposal,
    reports: &PromiseReports,
) -> Result<(), N::Error> {
    let transaction = proposal.transaction;
    let is_voted_no = match &proposal.decision {
        Decision::Commit => return Ok(()),
        Decision::Abort(reason) => matches!(reason, AbortReason::VotedNo { .. }),
    };
    if !may_have_lost(node, transaction)? {
        return Ok(());
    }
    // `unacknowledged` contains every member that may have promised.
    if is_voted_no && reports.exclude_commit(&proposal.unacknowledged) {
        return Ok(());
    }
    // If a decision is already recorded, the proposal is harmless: the table keeps the recorded decision.
    match node.table().record(transaction)? {
        Some(_) => Ok(()),
        None => Err(Refusal::Lost { transaction }.into()),
    }
}

/// A request about which members have inquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InquiredRequest {
    /// Identifies the request in the inquiries.
    pub request_hash: RequestHash,
    /// The participants that the request names.
    pub members: Members,
    /// The members that have inquired.
    pub in_doubt: Members,
    /// The members whose votes show that they hold no promise.
    pub without_promise: Members,
}

/// The next step of a leader for an operator's decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResolveStep {
    /// Answer with the recorded decision.
    Answer(Decision),
    /// Refuse: no lost cluster can have decided the transaction, so the votes of its members decide it.
    NotLost,
    /// Refuse: no member waits for the decision.
    NotInDoubt,
    /// Refuse a Commit: members are in doubt about different requests, and the lost cluster has committed at
    /// most one of them (R12).
    SeveralRequests,
    /// Propose this decision without [`check_decision`], because the operator is responsible for it. Answer
    /// with the recorded decision.
    Decide(Proposal),
}

/// Handles an operator's decision for a transaction that the lost cluster may have decided. `requests` are
/// the requests under its id about which members have inquired.
///
/// Call this after a read barrier.
///
/// # Errors
///
/// [`Refusal::Lost`] if the transaction is closed, so that no decision can be recorded.
pub fn resolve<N: Node>(
    node: &N,
    transaction: TransactionId,
    decision: Decision,
    requests: &[InquiredRequest],
    now: Timestamp,
) -> Result<ResolveStep, N::Error> {
    // Read the horizon before the record. In this order, a closed transaction without a record is certain
    // never to get one.
    let horizon = node.table().horizon()?;
    if let Some(record) = node.table().record(transaction)? {
        return Ok(ResolveStep::Answer(record.decision));
    }
    if !may_have_lost(node, transaction)? {
        return Ok(ResolveStep::NotLost);
    }
    if horizon.has_closed(transaction) {
        return Err(Refusal::Lost { transaction }.into());
    }
    let request_hash = match requests {
        [] => return Ok(ResolveStep::NotInDoubt),
        [request] => request.request_hash,
        _ if decision.is_commit() => return Ok(ResolveStep::SeveralRequests),
        // An abort applies to all requests under the id.
        _ => RequestHash::NONE,
    };
    let all = |members: fn(&InquiredRequest) -> &Members| -> Members {
        let members = requests.iter().flat_map(|request| members(request).iter());
        members.cloned().collect()
    };
    let members = all(|request| &request.members);
    let unacknowledged = match decision {
        // A member that has not voted may be in doubt, so the record is kept until it acknowledges (R7). If
        // that member was read-only, it refuses the Commit with an alarm, because neither side can
        // distinguish a forgotten ReadOnly vote from a lost promise (R9).
        Decision::Commit => {
            let without_promise = all(|request| &request.without_promise);
            let may_have_promised = members.iter().filter(|member| !without_promise.contains(*member));
            may_have_promised
                .chain(all(|request| &request.in_doubt).iter())
                .cloned()
                .collect()
        }
        // The other members may have committed, and would refuse the Abort.
        Decision::Abort(_) => all(|request| &request.in_doubt),
    };
    Ok(ResolveStep::Decide(Proposal {
        transaction,
        decision,
        request_hash,
        members,
        unacknowledged,
        witnesses: BTreeMap::new(),
        decided_at: now,
        results: Default::default(),
    }))
}
