//! Properties that hold in every state, and outcomes that some state has to reach.

use stateright::{Model as _, Property};
use unanimo_core::table::{DecisionRecord, View as _};
use unanimo_core::{AbortReason, BranchPhase, Decision, Finish, Output};

use super::Protocol;
use super::outputs::run_of;
use super::scope::{LeaderChange, Scope};
use super::state::{NEW_LEADER, State};
use crate::driver::{Member, Message};
use crate::invariants::{VoteKind, awaited_at, unfinished};

/// All properties of a scope.
pub(super) fn of(scope: &Scope) -> Vec<Property<Protocol>> {
    let mut properties = vec![
        Property::always("the invariants hold", |model, state: &State| {
            state.check(model).is_ok()
        }),
        Property::always(
            "one transaction is decided under a key",
            |model: &Protocol, state: &State| !model.scope.one_key || state.history().decided.len() <= 1,
        ),
        Property::always("everything ends", everything_ends),
    ];
    let mut expect = |is_reachable: bool, name, check: fn(&Protocol, &State) -> bool| {
        if is_reachable {
            properties.push(Property::sometimes(name, check));
        }
    };
    let may_refuse = scope.answers.contains(&VoteKind::No)
        || scope.late_votes
        || scope.deadlines
        || scope.contended
        || scope.rollbacks > 0;
    let may_rerun = scope.old_copies > 0 || (!scope.instant_sync && scope.crashes + scope.lost_processes > 0);
    let changes_leader = scope.leader != LeaderChange::Never;

    expect(true, "committed everywhere", |_, state| is_committed(state));
    expect(may_refuse, "aborted everywhere", |_, state| is_aborted(state));
    expect(scope.crashes > 0, "committed after all crashes", |_, state| {
        state.budget.crashes == 0 && is_committed(state)
    });
    expect(
        scope.lost_processes > 0,
        "committed after the loss of all processes",
        |_, state| state.budget.lost_processes == 0 && is_committed(state),
    );
    expect(
        changes_leader,
        "adopted by a new leader and committed",
        |_, state| is_adopted(state) && is_committed(state),
    );
    expect(
        changes_leader && scope.crashes > 1,
        "adopted and committed after all crashes",
        |_, state| state.budget.crashes == 0 && is_adopted(state) && is_committed(state),
    );
    expect(scope.forgetting, "forgotten everywhere", |_, state| {
        is_forgotten(state)
    });
    expect(scope.forgetting, "a closed id is refused", |_, state| {
        state.outside.has_refused_closed_id
    });
    expect(
        scope.notices,
        "answered before the commit is durable",
        |_, state| is_answered_early(state),
    );
    expect(
        scope.output_bytes > 0 && may_rerun,
        "decided by the output of a rerun",
        |model, state| {
            state
                .history()
                .decided
                .values()
                .any(|first| rests_on_rerun(&model.scope, first))
        },
    );
    expect(scope.old_copies > 0, "an old copy is refused", |_, state| {
        state
            .cluster
            .participants()
            .any(|(_, participant)| participant.is_refused)
    });
    properties
}

/// When no step can make progress, no branch is in doubt, no holds are left, and every member knows every
/// decision. Transactions end without an initiator and without a deadline.
fn everything_ends(model: &Protocol, state: &State) -> bool {
    // A refused participant needs an operator, and blocks the other members until their deadline.
    let is_quiet = state.cluster.participants().all(|(_, participant)| {
        participant.journal.tail().is_empty()
            && participant.resource.working.is_empty()
            && !participant.is_refused
    });
    if !is_quiet || !state.cluster.proposals.is_empty() || is_resolved(state) {
        return true;
    }
    let mut steps = Vec::new();
    model.add_progress_steps(state, &mut steps);
    steps
        .into_iter()
        .any(|step| model.next_state(state, step).is_some())
}

/// What a deposed leader still runs does not count.
fn is_resolved(state: &State) -> bool {
    let cluster = &state.cluster;
    // The table must not list the address of a dead process, which coordinators would call.
    unfinished(cluster, state.history(), [cluster.node(state.leader)]).is_none()
        && cluster.participants().all(|(at, participant)| {
            let Ok(known) = cluster.table.registration(at.id());
            known.is_some_and(|known| known.addresses == participant.addresses)
        })
}

fn is_committed(state: &State) -> bool {
    let history = state.history();
    history.decided.iter().any(|(id, first)| {
        let has_applied = |at| state.cluster.participant(at).resource.has_committed(*id);
        first.decision.is_commit() && history.committers(*id).all(has_applied)
    })
}

fn is_aborted(state: &State) -> bool {
    state.history().decided.iter().any(|(id, first)| {
        let mut phases = state.cluster.participants().map(|(_, one)| one.phase(*id));
        !first.decision.is_commit()
            && phases.all(|phase| matches!(phase, BranchPhase::Finished(Finish::Aborted { .. })))
    })
}

/// A new leader requests votes without the operations.
fn is_adopted(state: &State) -> bool {
    let mut sent = state.outside.network.iter();
    sent.any(|one| {
        one.node.node == NEW_LEADER && matches!(one.message, Message::Prepare { operation: None, .. })
    })
}

fn is_forgotten(state: &State) -> bool {
    let is_empty = state
        .cluster
        .participants()
        .all(|(_, one)| one.branches.is_empty());
    is_empty && state.cluster.table.records().is_empty() && !state.history().decided.is_empty()
}

/// Some node would answer the initiator although the commit is not durable at a member.
fn is_answered_early(state: &State) -> bool {
    let (cluster, history) = (&state.cluster, state.history());
    history.decided.keys().any(|id| {
        let lacks_commit = |at: Member| !cluster.participant(at).resource.has_committed(*id);
        history.committers(*id).any(lacks_commit)
            && cluster
                .nodes()
                .any(|node| awaited_at(cluster, node, *id).is_empty())
    })
}

/// Whether a decision has the output of a second run. At the limit, that run makes the results too large.
fn rests_on_rerun(scope: &Scope, first: &DecisionRecord) -> bool {
    let is_rerun = |output: &Output| run_of(output) == 2;
    match &first.decision {
        Decision::Commit => first.results.values().any(is_rerun),
        Decision::Abort(_) if 2 * scope.output_bytes >= Output::MAX_BYTES => true,
        Decision::Abort(AbortReason::VotedNo { reason, .. }) => reason.value().is_some_and(is_rerun),
        Decision::Abort(_) => false,
    }
}
