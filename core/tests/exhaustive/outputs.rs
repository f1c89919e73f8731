//! The answers of resource managers, with results and typed refusals.
//!
//! An operation runs again if its member has lost the promise or the tombstone of the first run. Each run
//! gives another value, which names the run, and so does the redo data. So a decision that has the result of
//! one run while its member commits another shows up as two different numbers.

use std::collections::BTreeMap;

use unanimo_core::{Cause, Output, Reason, Resolution, TransactionId, Vote};

use super::Protocol;
use super::scope::Scope;
use crate::driver::{BranchEvent, Cluster, Event, Member, Message, Shared, Work};
use crate::invariants::{Checker, VoteKind};

const RULE: &str = "results and refusals";

/// How often each member has run the operation of each transaction, in scopes with outputs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Runs(Shared<BTreeMap<(Member, TransactionId), u8>>);

impl Runs {
    /// Ends a run with this vote. Its redo data is the operation's one byte, and then the number of the run.
    pub(super) fn answer(
        &mut self,
        scope: &Scope,
        at: Member,
        id: TransactionId,
        work: &Work,
        vote: VoteKind,
    ) -> Resolution {
        let Work::Prepare(operation) = work else {
            unreachable!("the model has no joins")
        };
        let run = (scope.output_bytes > 0).then(|| {
            let runs = self.0.entry((at, id)).or_default();
            *runs += 1;
            *runs
        });
        let result = run.map(|run| output(scope, run));
        match vote {
            VoteKind::Yes => Resolution::Yes {
                redo: operation.as_bytes().iter().copied().chain(run).collect(),
                result,
            },
            VoteKind::ReadOnly => Resolution::ReadOnly,
            VoteKind::No => Resolution::No {
                reason: result.map_or_else(|| "".into(), |value| Reason::refused_with("", value)),
            },
        }
    }
}

/// The result or refusal of a run. Runs count from 1.
fn output(scope: &Scope, run: u8) -> Output {
    Output::new(vec![run; scope.output_bytes + usize::from(run) - 1])
}

pub(super) fn run_of(output: &Output) -> u8 {
    output.as_bytes()[0]
}

impl Protocol {
    /// The checks that need to know what the resource managers answer.
    pub(super) fn check_outputs(&self, cluster: &Cluster, checker: &mut Checker, event: &Event<'_>) {
        match *event {
            Event::Sent(envelope) if self.scope.output_bytes > 0 => {
                if let Message::Voted { vote, .. } = &envelope.message {
                    self.check_vote(checker, vote);
                }
            }
            Event::Branch(at, id, BranchEvent::WorkStarted(Work::Commit(redo))) => {
                self.check_commit(cluster, checker, at, id, redo);
            }
            _ => {}
        }
    }

    /// A vote has the whole output of a run, however often it is repeated.
    fn check_vote(&self, checker: &mut Checker, vote: &Vote) {
        let sent = match vote {
            Vote::No { reason } if reason.cause() == Cause::Refused && reason.value().is_none() => {
                return checker.report(RULE, "a refusal without its value");
            }
            Vote::No { reason } => reason.value(),
            _ => vote.result(),
        };
        if sent.is_some_and(|sent| *sent != output(&self.scope, run_of(sent))) {
            checker.report(RULE, "a damaged output");
        }
    }

    /// A member commits the operation of the decided request, and the run whose result the decision has. The
    /// latter excludes a member that was counted as read-only, and an old copy that the cluster has not
    /// accepted.
    fn check_commit(
        &self,
        cluster: &Cluster,
        checker: &mut Checker,
        at: Member,
        id: TransactionId,
        redo: &[u8],
    ) {
        let Some(first) = checker.history.decided.get(&id) else {
            return;
        };
        let is_accepted = !checker.history.has_old_copy(at) || cluster.knows_generation(at);
        let has_other_result = first.results.get(at.id()).map(run_of) != redo.get(1).copied();
        if self.names.request_with(redo[0]).hash() != first.request_hash {
            checker.report("atomicity", "the work of another request is committed");
        } else if is_accepted && first.unacknowledged.contains(at.id()) && has_other_result {
            checker.report(RULE, "the decision lacks the result of the run that commits");
        }
    }
}
