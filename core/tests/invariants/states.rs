//! The rules for the state of a transaction between two steps, and for the end of a run.

use unanimo_core::coordinator::{Freshness, OutcomeStep, Refusal, unapplied};
use unanimo_core::{Branch, Members, Transaction, TransactionId, TransactionPhase};

use super::history::{History, VoteKind};
use super::{Verdict, ensure};
use crate::driver::{Cluster, Node, ParticipantState};

/// R3: a branch has its holds from its Yes to the decision, unless an administrator has removed them.
pub(super) fn promises_are_held(cluster: &Cluster, history: &History, id: TransactionId) -> Verdict {
    for (at, participant) in cluster.participants() {
        let resource = &participant.resource;
        let is_held =
            resource.holds.contains(&id) || resource.has_committed(id) || resource.rolled_back.contains(&id);
        if is_held || participant.state == ParticipantState::Down {
            continue;
        }
        ensure(!participant.is_in_doubt(id), "a branch in doubt has no holds")?;
        let mut promises = history.votes_of(at, id).filter(|vote| vote.kind == VoteKind::Yes);
        let is_released = promises.all(|vote| history.commits(cluster, id, vote.request_hash) == Some(false));
        ensure(
            is_released || history.has_old_copy(at),
            "a member that voted Yes has no holds",
        )?;
    }
    Ok(())
}

/// R7: a decision is forgotten only when it is closed, and a commit only when it is durable at every member
/// that had promised.
pub(super) fn nothing_is_forgotten_early(cluster: &Cluster, history: &History, id: TransactionId) -> Verdict {
    if history.decided.contains_key(&id) && cluster.record(id).is_none() {
        ensure(cluster.has_closed(id), "the table has lost an open transaction")?;
        ensure(
            is_applied(cluster, history, id),
            "the table has forgotten a commit that a member lacks",
        )?;
    }
    Ok(())
}

/// R7: the table stops waiting for a member only when the commit is durable there. A notice does not count.
pub(super) fn acknowledged_commits_are_durable(
    cluster: &Cluster,
    history: &History,
    id: TransactionId,
) -> Verdict {
    history.committers(id).try_for_each(|at| {
        let is_awaited = cluster
            .record(id)
            .is_some_and(|record| record.unacknowledged.contains(at.id()));
        let is_durable = cluster.participant(at).resource.has_committed(id);
        ensure(
            is_awaited || is_durable || history.has_old_copy(at),
            "the table does not wait for a member",
        )
    })
}

/// R11: if a participant's current generation is registered, its journal has every promise on which a
/// recorded Commit is based.
pub(super) fn registered_journals_are_complete(
    cluster: &Cluster,
    history: &History,
    id: TransactionId,
) -> Verdict {
    history.committers(id).try_for_each(|at| {
        let participant = cluster.participant(at);
        let promise = participant.journal.promise(id, history.decided[&id].request_hash);
        let is_complete = promise.is_some() || participant.may_have_forgotten(id);
        ensure(
            is_complete || !cluster.knows_generation(at),
            "a registered journal lacks a promise",
        )
    })
}

/// At whichever node an initiator asks, the answer waits for every member at which the commit has not been
/// visible.
pub(super) fn answers_wait_for_members(cluster: &Cluster, history: &History, id: TransactionId) -> Verdict {
    history.committers(id).try_for_each(|at| {
        let was_visible =
            history.visible.contains(&(at, id)) || cluster.participant(at).resource.has_committed(id);
        let waits = |node| awaited_at(cluster, node, id).contains(at.id());
        ensure(
            was_visible || history.has_old_copy(at) || cluster.nodes().all(waits),
            "a node would answer early",
        )
    })
}

/// The members for which this node delays its answer to a committed transaction.
pub(crate) fn awaited_at(cluster: &Cluster, node: &Node, id: TransactionId) -> Members {
    let applied = node.transaction(id).map(Transaction::applied);
    unapplied(cluster.record(id), applied.unwrap_or(&Members::new()))
}

/// A query of the outcome gets the first applied decision. It gets Undecided only while a decision can still
/// be recorded, and Expired only for a closed transaction without a record (R1, R2, R7).
pub(super) fn queries_match_decisions(cluster: &Cluster, history: &History, id: TransactionId) -> Verdict {
    let (first, is_closed) = (history.decided.get(&id), cluster.has_closed(id));
    let matches = match cluster.outcome(id, Freshness::Confirmed) {
        Ok(OutcomeStep::Answer(answer)) => first.is_some_and(|first| first.decision == answer),
        Ok(OutcomeStep::Undecided) => first.is_none() && !is_closed,
        Err(Refusal::Expired { .. }) => is_closed && cluster.record(id).is_none(),
        Ok(OutcomeStep::ReadBarrier) | Err(_) => false,
    };
    ensure(matches, "the answer to a query contradicts the decision")
}

fn is_applied(cluster: &Cluster, history: &History, id: TransactionId) -> bool {
    history
        .committers(id)
        .all(|at| cluster.participant(at).resource.has_committed(id))
}

/// Says what is left to do at the participants, in the table, or at these leaders. A closed transaction in
/// its voting phase does not count, because it may last until its deadline.
pub(crate) fn unfinished<'a>(
    cluster: &Cluster,
    history: &History,
    leaders: impl IntoIterator<Item = &'a Node>,
) -> Option<&'static str> {
    for (_, participant) in cluster.participants() {
        if participant.state != ParticipantState::Serving {
            return Some("a participant is not serving");
        } else if !participant.resource.holds.is_empty() {
            return Some("a resource manager has holds");
        } else if !participant.branches.values().all(Branch::is_finished) {
            return Some("a branch has not finished");
        }
    }
    let mut running = leaders.into_iter().flat_map(|node| &node.running);
    if !cluster.table.records().values().all(|record| record.is_ended()) {
        Some("a decision is not acknowledged")
    } else if !history.decided.keys().all(|id| is_applied(cluster, history, *id)) {
        Some("a member has not applied a commit")
    } else if running.any(|(id, run)| match run.transaction.phase() {
        TransactionPhase::Preparing { .. } => !cluster.has_closed(*id),
        TransactionPhase::Deciding { .. } | TransactionPhase::Completing { .. } => true,
        TransactionPhase::Ended { .. } => false,
    }) {
        Some("a leader still runs a transaction")
    } else {
        None
    }
}
