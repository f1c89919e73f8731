//! The rules for the events of coordinators and of the table.

use unanimo_core::table::{Command, CommandResult, DecisionRecord};
use unanimo_core::{AbortReason, Decision, Output, RequestHash, TransactionId};

use super::history::{AbortTrigger, History, VoteKind};
use super::{Verdict, ensure};
use crate::driver::{Cluster, Event, InquiryAnswer, Member, Message, TransactionEvent};

/// R1: the first applied decision is final, as are its request, its members and its results. Acknowledgements
/// are never lost.
pub(super) fn one_decision(cluster: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    let Event::Applied {
        proposal,
        result,
        before,
    } = event
    else {
        return Ok(());
    };
    let is_first = |id, record: &DecisionRecord| {
        history.decided.get(id).is_none_or(|first| {
            (
                &record.decision,
                record.request_hash,
                &record.members,
                &record.results,
            ) == (
                &first.decision,
                first.request_hash,
                &first.members,
                &first.results,
            )
        })
    };
    if let (Command::Decide(proposal), CommandResult::Decided(record)) = (&proposal.command, result) {
        ensure(
            is_first(&proposal.transaction, record),
            "a second decision was recorded",
        )?;
    }
    for (id, record) in cluster.table.records() {
        ensure(is_first(id, record), "a record has changed")?;
        let earlier = before.records().get(id).unwrap_or(record);
        ensure(
            record.unacknowledged.is_subset(&earlier.unacknowledged),
            "an acknowledgement was lost",
        )?;
    }
    Ok(())
}

/// R2: no message or reply contains an outcome before the table has it, and all agree with the table.
pub(super) fn write_ahead_decision(cluster: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    let Some((id, request, is_commit)) = reported_outcome(cluster, event) else {
        return Ok(());
    };
    match history.commits(cluster, id, request) {
        Some(commits) => ensure(
            commits == is_commit,
            "an outcome contradicts the recorded decision",
        ),
        None => Err("an outcome was sent before the decision was recorded"),
    }
}

/// The transaction and the request whose outcome this event reports, and whether that is Commit.
fn reported_outcome(cluster: &Cluster, event: &Event<'_>) -> Option<(TransactionId, RequestHash, bool)> {
    match *event {
        Event::Sent(envelope) => {
            let id = envelope.transaction;
            match envelope.message {
                Message::Commit { request_hash } => Some((id, request_hash, true)),
                Message::Abort { request_hash } => Some((id, request_hash, false)),
                Message::Answered { request_hash, answer } if answer != InquiryAnswer::Undecided => {
                    // A late inquiry about a forgotten commit gets Abort, which the member ignores (R7).
                    let is_forgotten = cluster.record(id).is_none() && cluster.has_closed(id);
                    let counts = !is_forgotten || cluster.participant(envelope.member).is_in_doubt(id);
                    counts.then_some((id, request_hash, answer == InquiryAnswer::Committed))
                }
                _ => None,
            }
        }
        Event::Transaction(_, id, TransactionEvent::Answered(request, decision)) => {
            Some((id, request, decision.is_commit()))
        }
        // A mismatch implies that this request never commits.
        Event::Transaction(_, id, TransactionEvent::Mismatch(request)) => Some((id, request, false)),
        _ => None,
    }
}

/// R5: a missing record justifies no answer, unless the transaction is closed.
pub(super) fn presumed_abort(cluster: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    if let Event::Sent(envelope) = event
        && let Message::Answered {
            request_hash,
            answer: InquiryAnswer::Aborted,
        } = envelope.message
    {
        let is_decided = history
            .commits(cluster, envelope.transaction, request_hash)
            .is_some();
        ensure(is_decided, "an inquiry is answered Abort without a record")?;
    }
    Ok(())
}

/// R6: the crash of a leader aborts no transaction that was fully prepared. Every abort has another cause: a
/// No, results that are too large, a deadline, or a request of the initiator.
pub(super) fn abort_has_cause(_: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    if let Event::Proposed(proposal) = event
        && let Command::Decide(proposal) = &proposal.command
    {
        let trigger = match proposal.decision {
            Decision::Abort(AbortReason::DeadlinePassed { .. }) => {
                AbortTrigger::Deadline(proposal.transaction)
            }
            Decision::Abort(AbortReason::Requested) => AbortTrigger::Request(proposal.transaction),
            _ => return Ok(()),
        };
        return ensure(
            history.abort_trigger == Some(trigger),
            "an abort is proposed without a cause",
        );
    }
    let Some((proposal, record)) = history.first_decision(event) else {
        return Ok(());
    };
    let id = proposal.transaction;
    let has_cause = match &record.decision {
        Decision::Commit => true,
        Decision::Abort(AbortReason::VotedNo { participant, .. }) => {
            let largest_result = |member| {
                let promises = history
                    .votes_of(Member::of(member), id)
                    .filter(|vote| vote.kind == VoteKind::Yes);
                promises.filter_map(|vote| vote.output.as_ref().map(size)).max()
            };
            history.has_voted(Member::of(participant), id, record.request_hash, VoteKind::No)
                || record.members.iter().filter_map(largest_result).sum::<usize>() > Output::MAX_BYTES
        }
        Decision::Abort(AbortReason::DeadlinePassed { .. } | AbortReason::Requested) => {
            record.decision == proposal.decision
        }
        Decision::Abort(AbortReason::Presumed) => false,
    };
    ensure(has_cause, "an abort is recorded without a cause")
}

/// A transaction commits only if every member has agreed.
pub(super) fn validity(_: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    let Some((proposal, record)) = history.first_decision(event) else {
        return Ok(());
    };
    let has_agreed = |member| {
        let has_voted = |kind| history.has_voted(member, proposal.transaction, record.request_hash, kind);
        has_voted(VoteKind::Yes) || has_voted(VoteKind::ReadOnly)
    };
    let is_unanimous = record.members.iter().map(Member::of).all(has_agreed);
    ensure(
        is_unanimous || !record.decision.is_commit(),
        "a commit without the vote of a member",
    )
}

/// Each result or typed refusal in a decision is from a vote of its member. The results are within their
/// limit, and an abort has none. A node answers every caller from the record, so the check is on that record.
pub(super) fn outputs(_: &Cluster, history: &History, event: &Event<'_>) -> Verdict {
    let Some((proposal, record)) = history.first_decision(event) else {
        return Ok(());
    };
    let refusal = match &record.decision {
        Decision::Abort(AbortReason::VotedNo { participant, reason }) => {
            Some(participant).zip(reason.value())
        }
        Decision::Commit | Decision::Abort(_) => None,
    };
    for (member, output) in record.results.iter().chain(refusal) {
        let mut votes = history.votes_of(Member::of(member), proposal.transaction);
        let is_voted = votes.any(|vote| vote.output.as_ref() == Some(output));
        ensure(is_voted, "the decision has an output that no vote had")?;
    }
    let limit = if record.decision.is_commit() {
        Output::MAX_BYTES
    } else {
        0
    };
    ensure(
        record.results.values().map(size).sum::<usize>() <= limit,
        "the results exceed their limit",
    )
}

fn size(output: &Output) -> usize {
    output.as_bytes().len()
}
