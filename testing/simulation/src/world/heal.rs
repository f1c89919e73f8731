//! The end of a run, after the faults have stopped. Within a bound, every transaction has to finish, every
//! initiator has to receive its outcome, and new transactions have to commit. Then balances are compared with
//! the committed transactions, and the replicas' tables with each other.

use std::rc::Rc;

use unanimo_core::table::View as _;
use unanimo_core::{BranchPhase, TransactionId, TransactionPhase};

use super::{ScheduledEvent, World};
use crate::event::Event;
use crate::node::Node;
use crate::schedule::{MS, Move, RequestKind, Time, Work};
use crate::state::{Coordinator, Initiator};

/// Interval at which the final phase checks whether all work has finished.
const POLL_INTERVAL: Time = 250 * MS;
/// The time limit for the old transactions to finish. It covers the longest timeout of an initiator, plus the
/// time for cluster time to catch up with an id that is ahead of it, because no leader takes over such a
/// transaction before then.
const OLD_TRANSACTION_LIMIT: Time = 150_000 * MS;
/// The additional time limit for new transactions. In a slow cluster with a short voting phase, the first
/// attempts may abort.
const NEW_TRANSACTION_LIMIT: Time = 60_000 * MS;

/// The progress of the final phase.
#[derive(Debug, Default)]
pub(super) struct HealingProgress {
    /// The current deadline.
    due: Time,
    /// Number of initiators when the faults stopped. Initiators added after that start the new transactions.
    old: usize,
}

impl World {
    pub(super) fn begin_healing(&mut self) {
        self.healing.due = self.now + OLD_TRANSACTION_LIMIT;
        self.healing.old = self.initiators.len();
        self.queue
            .put(self.now + POLL_INTERVAL, ScheduledEvent::PollHealing);
    }

    pub(super) fn poll_healing(&mut self) {
        let Some(what) = self.unfinished().or_else(|| self.start_next_final_step()) else {
            self.observer.record_event(&Event::Quiescent);
            self.check_final_state();
            self.is_over = true;
            return;
        };
        if self.now <= self.healing.due {
            return self
                .queue
                .put(self.now + POLL_INTERVAL, ScheduledEvent::PollHealing);
        }
        let awaits_new_transactions =
            self.initiators.len() > self.healing.old && !self.still_to_commit().is_empty();
        let what = match awaits_new_transactions {
            true => format!("nothing new commits: {what}"),
            false => what,
        };
        self.observer.record_event(&Event::Stuck { what });
    }

    /// Called when no activity is left. Starts the next step of the final phase, and describes the condition
    /// that the step waits for. Returns `None` if all steps are done.
    fn start_next_final_step(&mut self) -> Option<String> {
        // A refused retry does not reveal the outcome of an earlier, unanswered attempt, so some initiators
        // retry more than once.
        if self.initiators.iter().any(Initiator::lacks_outcome) {
            for index in 0..self.initiators.len() {
                self.retry_call(index);
            }
            return Some("an initiator does not know its outcome".to_owned());
        }
        let new = self.still_to_commit();
        if !new.is_empty() {
            if self.initiators.len() == self.healing.old {
                self.healing.due = self.now + NEW_TRANSACTION_LIMIT;
            }
            self.correct_lagging_clocks();
            for kind in new {
                self.begin_new(kind);
            }
            return Some("the last attempt was aborted or refused".to_owned());
        }
        self.is_time_recorded = false;
        let replicas = self.coordinators.iter().map(|node| &node.replica);
        let mut ends = replicas.flat_map(|replica| [replica.applied, replica.last_index()]);
        let end = ends.next();
        (!ends.all(|other| Some(other) == end)).then(|| "a replica is behind".to_owned())
    }

    /// The kinds of new transactions that have not committed yet. Each spans all participants and changes
    /// nothing. The run needs new transactions because even a cluster that refuses all new work can finish
    /// the old transactions.
    fn still_to_commit(&self) -> Vec<RequestKind> {
        let participants = 0..self.participants.len() as u8;
        let moves: Vec<_> = participants.map(|member| (member, Move::By(0))).collect();
        let submitted = RequestKind::Submit {
            moves: moves.clone(),
            key: None,
        };
        let interactive = RequestKind::Interactive {
            moves,
            aborts: false,
            is_nested: false,
        };
        let has_committed = |kind: &RequestKind| {
            let mut new = self.healing.old..self.initiators.len();
            new.any(|index| {
                self.schedule.works[index].kind == *kind && self.initiators[index].has_committed()
            })
        };
        let mut kinds = vec![submitted, interactive];
        kinds.retain(|kind| !has_committed(kind));
        kinds
    }

    /// Corrects clocks that are days behind, as an operator would: a participant with such a clock refuses
    /// all new transactions, because their ids seem too far ahead (R7). Smaller clock skew remains (R8).
    fn correct_lagging_clocks(&mut self) {
        let new = TransactionId::first_at(self.id_clocks(self.leader()).timestamp());
        for (index, participant) in self.participants.iter().enumerate() {
            let host = self.hosts.get_mut(&Node::Participant(index as u8));
            let host = host.filter(|host| participant.watermark.is_far_ahead(new, host.clock.wall(self.now)));
            host.into_iter().for_each(|host| host.clock.correct());
        }
    }

    fn leader(&self) -> usize {
        let leader = self
            .coordinators
            .iter()
            .position(|node| node.driver.ready.is_some());
        leader.unwrap_or(0)
    }

    /// Starts a transaction outside of the schedule. The timestamp in its id follows cluster time, which may
    /// differ from simulated time.
    fn begin_new(&mut self, kind: RequestKind) {
        let node = self.leader();
        let schedule = Rc::make_mut(&mut self.schedule);
        let is_free = |number: &u32| schedule.works.iter().all(|work| work.transaction != *number);
        let transaction = (1..u32::MAX).find(is_free).unwrap_or(u32::MAX);
        let work = Work {
            at_ms: self.now / MS,
            transaction,
            node: node as u8,
            timeout_ms: 10_000,
            kind,
        };
        self.initiators.push(Initiator::new(&work));
        let is_submitted = matches!(work.kind, RequestKind::Submit { .. });
        schedule.works.push(work);
        if is_submitted {
            self.name_transaction(transaction, self.id_clocks(node).timestamp());
        }
        self.begin_work(self.initiators.len() - 1);
    }

    /// Describes the first unfinished activity, if any.
    fn unfinished(&self) -> Option<String> {
        let initiators = self.initiators.iter().enumerate();
        for (index, initiator) in initiators {
            let me = Node::Initiator(index as u16);
            if !initiator.is_idle() {
                return Some(format!("{me} waits for an answer"));
            }
        }
        for index in 0..self.participants.len() {
            if let Some(what) = self.unfinished_at(index) {
                return Some(format!("{} {what}", Node::Participant(index as u8)));
            }
        }
        self.unfinished_at_coordinators()
    }

    fn unfinished_at(&self, index: usize) -> Option<String> {
        let participant = &self.participants[index];
        if !participant.is_serving || !participant.is_registered {
            return Some("is not registered".to_owned());
        }
        let Ok(known) = self.coordinators[self.leader()]
            .replica
            .table
            .registration(&self.ids[index]);
        if known.is_none_or(|known| known.addresses != self.registration(index).addresses) {
            return Some("is registered at a stale address".to_owned());
        }
        if participant.disks.runs_from_a_copy() {
            return Some("runs from an old copy".to_owned());
        }
        for (id, entry) in &participant.branches {
            let phase = entry.branch.phase();
            if !matches!(phase, BranchPhase::Unknown | BranchPhase::Finished(_)) {
                let number = self.observer.names.number(*id);
                return Some(format!("t{number} is {phase}"));
            }
        }
        if let Some(id) = participant.disks.used.bank.holds().keys().next() {
            return Some(format!(
                "still has a hold for t{}",
                self.observer.names.number(*id)
            ));
        }
        None
    }

    fn unfinished_at_coordinators(&self) -> Option<String> {
        let leader = self.coordinators.iter().find(|node| node.driver.ready.is_some());
        let Some(leader) = leader else {
            return Some("no leader".to_owned());
        };
        for (id, record) in leader.replica.table.records() {
            if !record.is_ended() {
                return Some(format!(
                    "t{} is not acknowledged",
                    self.observer.names.number(*id)
                ));
            }
        }
        for (index, node) in self.coordinators.iter().enumerate() {
            let me = Node::Coordinator(index as u8);
            for (id, run) in &node.driver.runs {
                let phase = run.transaction.phase();
                if !matches!(phase, TransactionPhase::Ended { .. }) {
                    let number = self.observer.names.number(*id);
                    return Some(format!("{me} t{number} is {phase}"));
                }
            }
        }
        None
    }

    /// Compares the final state with the expected one.
    fn check_final_state(&mut self) {
        for index in 0..self.participants.len() {
            let at = index as u8;
            let mut expected = self.knobs.balance as i64;
            for (id, decided) in &self.observer.history.decided {
                if decided.record.decision.is_commit() {
                    let requested_changes = self
                        .observer
                        .history
                        .requested_changes
                        .get(&(*id, decided.record.request_hash));
                    expected += requested_changes
                        .and_then(|requested_changes| requested_changes.get(&at))
                        .copied()
                        .unwrap_or(0);
                }
            }
            let balance = self.participants[index].disks.used.bank.books.balance;
            self.observer.record_event(&Event::Settled {
                at,
                balance,
                expected,
            });
        }
        let table = &self.coordinators[0].replica.table;
        let differs = |node: &Coordinator| node.replica.table != *table;
        if let Some(index) = self.coordinators.iter().position(differs) {
            let node = Node::Coordinator(index as u8);
            self.observer.record_event(&Event::TableDiverged { node });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observer::Transcript;
    use crate::schedule::draw;

    #[test]
    fn replicas_catch_up_and_are_compared_at_the_end_of_a_run() {
        for seed in 1..20 {
            let mut world = World::new(Rc::new(draw(seed)), Transcript::Nothing);
            world.run();
            assert_eq!(world.observer.broken, None, "seed {seed}");
            let end = world.coordinators[0].replica.last_index();
            for node in &world.coordinators {
                assert_eq!(node.replica.applied, end, "seed {seed}");
            }
            let last = world.coordinators.len() - 1;
            world.coordinators[last].replica.table = unanimo_core::table::DecisionTable::new();
            world.check_final_state();
            assert_eq!(world.observer.broken.unwrap().invariant, "R1, R2: the log");
        }
    }
}
