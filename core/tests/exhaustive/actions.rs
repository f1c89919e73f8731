//! The steps that a scope allows in a state.

use unanimo_core::table::View as _;
use unanimo_core::{Transaction, TransactionId, TransactionPhase};

use super::Protocol;
use super::scope::LeaderChange;
use super::state::{FIRST, NEW_LEADER, OLD_LEADER, State};
use crate::coverage::Case;
use crate::driver::{Envelope, Member, Message, Work};
use crate::invariants::VoteKind;

/// An `index` selects among the proposals, the messages in flight, or the running work of a participant.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    Submit {
        node: usize,
        request: u8,
    },
    RequestAbort {
        node: usize,
        id: TransactionId,
    },
    Deadline {
        node: usize,
        id: TransactionId,
    },
    Deliver {
        index: usize,
    },
    Apply {
        index: usize,
    },
    /// The leader resumes the unacknowledged decisions that it is not delivering yet.
    Sweep {
        node: usize,
    },
    /// Time passes, so that all transactions are closed.
    CloseAll {
        node: usize,
    },
    ForgetAll {
        node: usize,
    },
    /// The second node becomes the leader. The pending proposals of the first are kept or lost.
    ChangeLeader {
        keeps_proposals: bool,
    },

    Answer {
        at: Member,
        index: usize,
        vote: VoteKind,
    },
    /// The resource manager votes Yes, but only after the deadline.
    AnswerLate {
        at: Member,
        index: usize,
    },
    ShowCommit {
        at: Member,
        id: TransactionId,
    },
    ApplyDecision {
        at: Member,
        index: usize,
    },
    Sync {
        at: Member,
    },
    Inquire {
        at: Member,
        id: TransactionId,
        node: usize,
    },
    Register {
        at: Member,
        node: usize,
    },
    LearnWatermark {
        at: Member,
    },
    Forget {
        at: Member,
    },
    /// Power loss and restart.
    Crash {
        at: Member,
        keep: usize,
    },
    RestoreOldCopy {
        at: Member,
        records: usize,
    },

    // These happen only to the first member.
    Renew {
        node: usize,
    },
    LoseProcess {
        keep: usize,
    },
    RollBackByHand {
        id: TransactionId,
    },
    /// A complete copy of the member's data starts, and registers.
    RegisterCopy,
}

impl Protocol {
    /// Adds the steps that happen eventually without faults. A property checks whether any is left.
    pub(super) fn add_progress_steps(&self, state: &State, actions: &mut Vec<Action>) {
        let cluster = &state.cluster;
        actions.extend((0..cluster.proposals.len()).map(|index| Action::Apply { index }));
        for (at, _) in cluster.participants().filter(|(_, one)| !one.is_refused) {
            self.add_work_steps(state, at, actions);
            self.add_participant_steps(state, at, actions);
        }
        let node = state.leader;
        if cluster.proposals.is_empty() {
            actions.push(Action::Sweep { node });
        }
        if self.scope.forgetting {
            let (Ok(horizon), Ok(settings)) = (cluster.table.horizon(), cluster.table.settings());
            let mut records = cluster.table.records().iter();
            if !cluster.has_closed(self.names.id(0)) {
                actions.push(Action::CloseAll { node });
            } else if records.any(|(id, record)| record.may_be_forgotten(*id, horizon, settings)) {
                actions.push(Action::ForgetAll { node });
            }
        }
        for (index, envelope) in state.outside.network.iter().enumerate() {
            let has_receiver = match envelope.message.is_for_node() {
                true => cluster.is_running(envelope.node),
                false => !cluster.participant(envelope.member).is_refused,
            };
            if has_receiver {
                actions.push(Action::Deliver { index });
            }
        }
    }

    fn add_work_steps(&self, state: &State, at: Member, actions: &mut Vec<Action>) {
        let participant = state.cluster.participant(at);
        let resource = &participant.resource;
        for (index, &(id, ref work)) in resource.working.iter().enumerate() {
            let answer = |vote| Action::Answer { at, index, vote };
            match work {
                Work::Commit(_) if participant.sends_notices && !resource.visible.contains(&id) => {
                    actions.push(Action::ShowCommit { at, id });
                }
                Work::Commit(_) | Work::Abort => actions.push(Action::ApplyDecision { at, index }),
                _ if self.scope.contended && resource.holds.iter().any(|other| *other != id) => {
                    self.coverage.count(Case::HoldRefused);
                    actions.push(answer(VoteKind::No));
                }
                _ => {
                    actions.extend(self.scope.answers.iter().copied().map(answer));
                    if self.scope.late_votes {
                        actions.push(Action::AnswerLate { at, index });
                    }
                }
            }
        }
    }

    fn add_participant_steps(&self, state: &State, at: Member, actions: &mut Vec<Action>) {
        let (cluster, participant) = (&state.cluster, state.cluster.participant(at));
        if !participant.journal.tail().is_empty() {
            actions.push(Action::Sync { at });
        }
        for &id in self.names.ids().iter().filter(|id| participant.is_in_doubt(**id)) {
            actions.extend(state.leaders().map(|node| Action::Inquire { at, id, node }));
        }
        if self.scope.generations && (!cluster.knows_generation(at) || participant.is_unlisted) {
            actions.extend(state.leaders().map(|node| Action::Register { at, node }));
        }
        if self.scope.forgetting && cluster.has_closed(self.names.id(0)) {
            if participant.watermark.below().is_none() {
                actions.push(Action::LearnWatermark { at });
            }
            if participant.journal.state().closed.is_some() {
                actions.push(Action::Forget { at });
            }
        }
    }

    pub(super) fn add_initiator_and_timer_steps(&self, state: &State, actions: &mut Vec<Action>) {
        for node in state.leaders() {
            if state.budget.renewals > 0 && state.cluster.participant(FIRST).is_registered() {
                actions.push(Action::Renew { node });
            }
            if self.scope.retries {
                actions.extend(
                    self.names
                        .requests()
                        .map(|request| Action::Submit { node, request }),
                );
            }
            for &id in self.names.ids() {
                if self.scope.abort_requests {
                    actions.push(Action::RequestAbort { node, id });
                }
                let phase = state.cluster.node(node).transaction(id).map(Transaction::phase);
                if self.scope.deadlines && matches!(phase, Some(TransactionPhase::Preparing { .. })) {
                    actions.push(Action::Deadline { node, id });
                }
            }
        }
    }

    /// Adds the faults that the scope still allows.
    pub(super) fn add_faults(&self, state: &State, actions: &mut Vec<Action>) {
        let (cluster, budget) = (&state.cluster, state.budget);
        if self.scope.leader != LeaderChange::Never && state.leader == OLD_LEADER {
            actions.push(Action::ChangeLeader {
                keeps_proposals: false,
            });
            if !cluster.proposals.is_empty() {
                actions.push(Action::ChangeLeader {
                    keeps_proposals: true,
                });
            }
        }
        for (at, participant) in cluster.participants() {
            let (journal, is_in_service) = (&participant.journal, !participant.is_refused);
            if budget.lost_processes > 0 && at == FIRST {
                actions.extend((0..=journal.tail().len()).map(|keep| Action::LoseProcess { keep }));
            }
            if budget.crashes > 0 && is_in_service {
                actions.extend((0..=journal.tail().len()).map(|keep| Action::Crash { at, keep }));
            }
            if budget.crashes > 0 && budget.old_copies > 0 && is_in_service {
                // Every copy has the two records of the first start.
                actions.extend(
                    (2..journal.durable().len()).map(|records| Action::RestoreOldCopy { at, records }),
                );
            }
        }
    }

    /// Adds an administrator's slips.
    pub(super) fn add_administrator_steps(&self, state: &State, actions: &mut Vec<Action>) {
        let participant = state.cluster.participant(FIRST);
        if self.scope.live_copies && participant.is_registered() {
            actions.push(Action::RegisterCopy);
        }
        if state.budget.rollbacks == 0 || state.cluster.node(OLD_LEADER).is_up {
            return;
        }
        for &id in self.names.ids().iter().filter(|id| participant.is_in_doubt(**id)) {
            // No protocol can survive a rollback after a Yes that a leader has counted, or will count.
            let will_count = |sent: &Envelope| {
                matches!(&sent.message, Message::Voted { vote, .. } if vote.is_yes())
                    && (sent.node.node, sent.member, sent.transaction) == (NEW_LEADER, FIRST, id)
            };
            if !state.history().decided.contains_key(&id) && !state.outside.network.iter().any(will_count) {
                actions.push(Action::RollBackByHand { id });
            }
        }
    }
}
