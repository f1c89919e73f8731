//! An administrator's slips: a promise that is rolled back by hand, and a copy of a running participant that
//! is started.

use std::time::Duration;

use unanimo_core::Position;
use unanimo_core::succession::{ProbeResult, Succession, would_replace};
use unanimo_core::table::{View as _, Witness};

use super::message::{MemberVote, Message};
use super::rule::{Rule, StepKind};
use super::state::State;
use super::{Action, Protocol};

impl Protocol {
    /// Only the first member is affected, which limits the state space.
    pub(super) fn add_administrator_steps(&self, state: &State, actions: &mut Vec<Action>) {
        let member = 0;
        if self.scope.live_copies && state.member(member).is_registered() {
            actions.push(Action::RegisterCopy { member });
        }
        if state.faults.rollbacks == 0 || state.node(0).leads {
            return;
        }
        // No protocol can survive a rollback after a Yes that a leader has counted, or will count.
        let counts = |transaction: u8| {
            let is_sent = state.network.iter().any(|envelope| {
                let is_yes = matches!(
                    envelope.message,
                    Message::Voted {
                        vote: MemberVote::Yes,
                        ..
                    }
                );
                is_yes && (envelope.node, envelope.member, envelope.transaction) == (1, member, transaction)
            });
            is_sent || state.facts.decided.contains_key(&transaction)
        };
        let transactions = self.names.transactions();
        let exposed = transactions.filter(|one| state.member(member).in_doubt(*one) && !counts(*one));
        actions.extend(exposed.map(|transaction| Action::RollBackByHand { member, transaction }));
    }
}

impl State {
    pub(super) fn roll_back_by_hand(&mut self, member: u8, transaction: u8) {
        self.faults.rollbacks -= 1;
        let changed = self.member_mut(member);
        changed.holds.remove(&transaction);
        changed.rolled_back.insert(transaction);
    }

    /// A complete copy of the member's data starts, and registers.
    pub(super) fn register_copy(&mut self, model: &Protocol, member: u8) {
        let original = self.member(member);
        let copy = Witness {
            generation: original.generation.next(u32::MAX),
            position: Position(original.disk.len() as u64),
        };
        match self.must_wait(model, member, copy) {
            true => model.tally.increment(StepKind::CopyWaits),
            false => self.record_violation(Rule::Succession, "a copy replaces the running original"),
        }
    }

    /// Whether the leader holds back this registration after it has probed the member's process.
    pub(super) fn must_wait(&self, model: &Protocol, member: u8, offered: Witness) -> bool {
        let Ok(known) = self.raft.table.registration(model.names.participant(member));
        let probes = [ProbeResult::Writes(self.member(member).generation)];
        known.is_some_and(|known| {
            let mut succession = Succession::new(known.witness.generation, Duration::ZERO);
            would_replace(known.witness, offered)
                && succession
                    .check(offered.generation, &probes, Duration::ZERO)
                    .is_err()
        })
    }
}
