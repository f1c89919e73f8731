//! Properties that hold in every state, and outcomes that some state has to reach.

use stateright::{Model as _, Property};
use unanimo_core::coordinator::{OutcomeStep, Refusal, unapplied};
use unanimo_core::table::View as _;
use unanimo_core::{Branch, BranchPhase, Finish, Members, TransactionPhase};

use super::Protocol;
use super::message::{MemberVote, Message};
use super::names::MEMBERS;
use super::rule::{Outcome, Rule};
use super::scope::{LeaderChange, Scope};
use super::state::State;

type Check = fn(&Protocol, &State) -> bool;

/// Rules, by the names of `docs/internals/protocol.md`.
const ALWAYS: [(&str, Check); 18] = [
    ("R1 one decision", |model, state| {
        is_unbroken(state, Rule::OneDecision) && one_decision(model, state)
    }),
    ("R2 write-ahead decision", |_, state| {
        is_unbroken(state, Rule::WriteAheadDecision)
    }),
    ("R3 a Yes is a promise", |model, state| {
        is_unbroken(state, Rule::Promise) && promises_are_held(model, state)
    }),
    ("R4 No is remembered", |_, state| {
        is_unbroken(state, Rule::NoIsRemembered)
    }),
    ("R5 presumed abort is recorded first", |_, state| {
        is_unbroken(state, Rule::PresumedAbort)
    }),
    ("R6 takeover adopts", |_, state| {
        is_unbroken(state, Rule::TakeoverAdopts)
    }),
    ("R7 retention", nothing_is_forgotten_early),
    (
        "R7 acknowledged commits are durable",
        acknowledged_commits_are_durable,
    ),
    ("answers wait until commits are visible", answers_wait_for_members),
    ("R9 once", |_, state| is_unbroken(state, Rule::Once)),
    ("R9 no alarm", |_, state| is_unbroken(state, Rule::NoAlarm)),
    (
        "R11 identity checks and fencing",
        registered_journals_are_complete,
    ),
    ("a running generation is not replaced", |_, state| {
        is_unbroken(state, Rule::Succession)
    }),
    ("atomicity", |_, state| is_unbroken(state, Rule::Atomicity)),
    ("validity", |_, state| is_unbroken(state, Rule::Validity)),
    ("results and refusals", |model, state| {
        is_unbroken(state, Rule::Outputs) && state.records_keep_their_outputs(model)
    }),
    ("outcome queries", queries_match_decisions),
    ("everything ends", everything_ends),
];

/// All properties of a scope.
pub(crate) fn of(scope: &Scope) -> Vec<Property<Protocol>> {
    let always = ALWAYS.map(|(name, check)| Property::always(name, check));
    let mut properties = Vec::from(always);
    properties.push(Property::sometimes("committed everywhere", committed_everywhere));
    let may_refuse = scope.answers.contains(&MemberVote::No)
        || scope.late_votes
        || scope.deadlines
        || scope.contended
        || scope.rollbacks > 0;
    if may_refuse {
        properties.push(Property::sometimes("aborted everywhere", aborted_everywhere));
    }
    if scope.crashes > 0 {
        properties.push(Property::sometimes(
            "committed after all crashes",
            |model, state: &State| state.faults.crashes == 0 && committed_everywhere(model, state),
        ));
    }
    if scope.lost_processes > 0 {
        properties.push(Property::sometimes(
            "committed after the loss of all processes",
            |model, state: &State| state.faults.lost_processes == 0 && committed_everywhere(model, state),
        ));
    }
    if scope.leader != LeaderChange::Never {
        properties.push(Property::sometimes(
            "adopted by a new leader and committed",
            |model, state: &State| adopted(state) && committed_everywhere(model, state),
        ));
    }
    if scope.leader != LeaderChange::Never && scope.crashes > 1 {
        properties.push(Property::sometimes(
            "adopted and committed after all crashes",
            |model, state: &State| {
                state.faults.crashes == 0 && adopted(state) && committed_everywhere(model, state)
            },
        ));
    }
    if scope.forgetting {
        properties.push(Property::sometimes("forgotten everywhere", forgotten_by_all));
        properties.push(Property::sometimes(
            "a closed id is refused",
            |_, state: &State| {
                state
                    .network
                    .iter()
                    .any(|envelope| envelope.message == Message::Expired)
            },
        ));
    }
    if scope.notices {
        properties.push(Property::sometimes(
            "answered before the commit is durable",
            answered_before_durable,
        ));
    }
    let may_rerun = scope.old_copies > 0 || (!scope.instant_sync && scope.crashes + scope.lost_processes > 0);
    if scope.output_bytes > 0 && may_rerun {
        properties.push(Property::sometimes(
            "decided by the output of a rerun",
            |model, state: &State| {
                let is_rerun = |first: &Outcome| match state.has_too_large_results(model) {
                    true => !first.commit,
                    false => first.runs.contains(&Some(2)),
                };
                state.facts.decided.values().any(is_rerun)
            },
        ));
    }
    if scope.old_copies > 0 {
        properties.push(Property::sometimes(
            "an old copy is refused",
            |_, state: &State| state.members.iter().any(|member| member.refused),
        ));
    }
    properties
}

fn is_unbroken(state: &State, rule: Rule) -> bool {
    !state.facts.broken.contains_key(&rule)
}

/// The table has the first applied decision (R1).
fn one_decision(model: &Protocol, state: &State) -> bool {
    state.facts.decided.iter().all(|(transaction, first)| {
        let record = state.record(model.names.id(*transaction));
        record.is_none_or(|record| {
            record.decision.is_commit() == first.commit
                && model.names.number_of_request(record.request_hash) == first.request
        })
    })
}

/// A branch in doubt has its holds, from its Yes to the decision (R3), unless an administrator has removed
/// them.
fn promises_are_held(model: &Protocol, state: &State) -> bool {
    (0..MEMBERS as u8).all(|number| {
        let member = state.member(number);
        let holds = |transaction: u8| {
            member.holds.contains(&transaction)
                || member.done.contains_key(&transaction)
                || member.rolled_back.contains(&transaction)
        };
        let in_doubt_branches = model.names.transactions().filter(|one| member.in_doubt(*one));
        let mut promised = model.names.requests().filter(|request| {
            let transaction = model.names.transaction_of(*request);
            state.has_voted(number, *request, MemberVote::Yes)
                && state.commits(model, transaction, *request) != Some(false)
        });
        let kept = member.has_old_copy || promised.all(|request| holds(model.names.transaction_of(request)));
        kept && in_doubt_branches.into_iter().all(holds)
    })
}

/// A commit is forgotten only when it is closed and durable at every member that had promised (R7).
fn nothing_is_forgotten_early(model: &Protocol, state: &State) -> bool {
    state.facts.decided.iter().all(|(transaction, first)| {
        let gone = state.record(model.names.id(*transaction)).is_none();
        let recipients = (0..MEMBERS as u8).filter(|number| first.recipients & (1 << number) != 0);
        let mut done = recipients.map(|number| state.member(number).done.contains_key(transaction));
        !gone || (state.has_closed(model, *transaction) && (!first.commit || done.all(|done| done)))
    })
}

/// The table stops waiting for a member only when the commit is durable there. A notice does not count (R7).
fn acknowledged_commits_are_durable(model: &Protocol, state: &State) -> bool {
    commit_recipients(state).all(|(transaction, number)| {
        let (record, member) = (state.record(model.names.id(transaction)), state.member(number));
        let is_awaited =
            record.is_some_and(|record| record.unacknowledged.contains(model.names.participant(number)));
        is_awaited || member.done.contains_key(&transaction) || member.has_old_copy
    })
}

/// At whichever node an initiator asks, the answer waits for every member at which the commit has not been
/// visible.
fn answers_wait_for_members(model: &Protocol, state: &State) -> bool {
    commit_recipients(state).all(|(transaction, number)| {
        let member = state.member(number);
        let was_visible =
            state.facts.visible.contains(&(number, transaction)) || member.done.contains_key(&transaction);
        let waits =
            |node| awaited_at(model, state, node, transaction).contains(model.names.participant(number));
        was_visible || member.has_old_copy || (0..2).all(waits)
    })
}

fn answered_before_durable(model: &Protocol, state: &State) -> bool {
    commit_recipients(state).any(|(transaction, number)| {
        let answers = |node| awaited_at(model, state, node, transaction).is_empty();
        !state.member(number).done.contains_key(&transaction) && (0..2).any(answers)
    })
}

/// The members for which this node delays its answer to a committed transaction.
fn awaited_at(model: &Protocol, state: &State, node: u8, transaction: u8) -> Members {
    let running = state.node(node).running.get(&transaction);
    let applied = running.map(|running| running.transaction.applied().clone());
    let record = state.record(model.names.id(transaction));
    unapplied(record.as_ref(), &applied.unwrap_or_default())
}

/// Each committed transaction with each member that has to apply it.
fn commit_recipients(state: &State) -> impl Iterator<Item = (u8, u8)> {
    let commits = state.facts.decided.iter().filter(|(_, first)| first.commit);
    commits.flat_map(|(transaction, first)| {
        let recipients = (0..MEMBERS as u8).filter(move |number| first.recipients & (1 << number) != 0);
        recipients.map(move |number| (*transaction, number))
    })
}

/// If a participant's current generation is registered, its journal has every promise on which a recorded
/// Commit is based (R11).
fn registered_journals_are_complete(model: &Protocol, state: &State) -> bool {
    !model.scope.generations
        || (0..MEMBERS as u8).all(|number| {
            let member = state.member(number);
            let Ok(known) = state.raft.table.registration(model.names.participant(number));
            let confirmed = known.is_some_and(|known| known.witness.generation == member.generation);
            let commits = state.facts.decided.values().filter(|first| first.commit);
            let mut dependent_commits = commits.filter(|first| first.recipients & (1 << number) != 0);
            !confirmed
                || dependent_commits.all(|first| {
                    first
                        .request
                        .is_none_or(|request| member.remembers(model, request))
                })
        })
}

/// A query of the outcome gets the first applied decision. It gets Undecided only while a decision can still
/// be recorded, and Expired only for a closed transaction without a record (R1, R2, R7).
fn queries_match_decisions(model: &Protocol, state: &State) -> bool {
    model.names.transactions().all(|transaction| {
        let first = state.facts.decided.get(&transaction);
        let is_closed = state.has_closed(model, transaction);
        match state.query_outcome(model, transaction) {
            Ok(OutcomeStep::Answer(answer)) => first.is_some_and(|first| first.commit == answer.is_commit()),
            Ok(OutcomeStep::Undecided) => first.is_none() && !is_closed,
            Err(Refusal::Expired { .. }) => is_closed && state.record(model.names.id(transaction)).is_none(),
            Ok(OutcomeStep::ReadBarrier) | Err(_) => false,
        }
    })
}

/// When no step can make progress, no branch is in doubt, no holds are left, and every member knows every
/// decision. Transactions end without an initiator and without a deadline.
fn everything_ends(model: &Protocol, state: &State) -> bool {
    // A refused participant needs an operator, and blocks the other members until their deadline.
    let quiet = state
        .members
        .iter()
        .all(|member| member.is_quiet() && !member.refused);
    if !quiet || !state.raft.pending.is_empty() || is_resolved(model, state) {
        return true;
    }
    let mut steps = Vec::new();
    model.add_progress_steps(state, &mut steps);
    steps
        .into_iter()
        .any(|step| model.next_state(state, step).is_some())
}

fn is_resolved(model: &Protocol, state: &State) -> bool {
    let over = |branch: &Branch| matches!(branch.phase(), BranchPhase::Finished(_));
    let members = state
        .members
        .iter()
        .all(|member| member.holds.is_empty() && member.branches.values().all(over));
    let acknowledged = state.unacknowledged().all(|members| members.is_empty());
    let effects = state.facts.decided.iter().all(|(transaction, first)| {
        let recipients = (0..MEMBERS as u8).filter(|number| first.recipients & (1 << number) != 0);
        let mut done = recipients.map(|number| state.member(number).done.contains_key(transaction));
        !first.commit || done.all(|done| done)
    });
    // The table must not list the address of a dead process, which coordinators would call.
    let listed = (0..MEMBERS as u8).all(|number| {
        let Ok(known) = state.raft.table.registration(model.names.participant(number));
        known.is_some_and(|known| known.addresses == state.member(number).addresses(model))
    });
    members && acknowledged && effects && listed && !leader_is_busy(model, state)
}

/// Whether the leader still works on a transaction. A deposed leader does not count, nor does a closed
/// transaction in its voting phase, which may last until the deadline.
fn leader_is_busy(model: &Protocol, state: &State) -> bool {
    let leader = state.nodes.iter().rfind(|node| node.leads);
    let mut running = leader.into_iter().flat_map(|node| node.running.iter());
    running.any(|(transaction, run)| {
        let votes = matches!(run.transaction.phase(), TransactionPhase::Preparing { .. });
        !(votes && state.has_closed(model, *transaction))
    })
}

fn committed_everywhere(model: &Protocol, state: &State) -> bool {
    model.names.transactions().any(|transaction| {
        let first = state.facts.decided.get(&transaction);
        first.is_some_and(|first| {
            first.commit
                && (0..MEMBERS as u8)
                    .filter(|number| first.recipients & (1 << number) != 0)
                    .all(|number| state.member(number).done.contains_key(&transaction))
        })
    })
}

fn aborted_everywhere(model: &Protocol, state: &State) -> bool {
    model.names.transactions().any(|transaction| {
        let first = state.facts.decided.get(&transaction);
        let aborted =
            |branch: &Branch| matches!(branch.phase(), BranchPhase::Finished(Finish::Aborted { .. }));
        first.is_some_and(|first| !first.commit)
            && state
                .members
                .iter()
                .all(|member| member.branches.get(&transaction).is_some_and(aborted))
    })
}

/// A new leader requests votes without the operations.
fn adopted(state: &State) -> bool {
    state.network.iter().any(|envelope| {
        let asked = matches!(
            envelope.message,
            Message::Prepare {
                with_operation: false,
                ..
            }
        );
        asked && envelope.node == 1
    })
}

fn forgotten_by_all(_: &Protocol, state: &State) -> bool {
    let empty = state.members.iter().all(|member| member.branches.is_empty());
    empty && state.raft.table.records().is_empty() && !state.facts.decided.is_empty()
}
