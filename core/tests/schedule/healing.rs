//! The healing phase: the faults stop, all nodes run, and unfinished work is retried. Then all transactions
//! must end.

use unanimo_core::{BranchPhase, TransactionPhase};

use super::Run;
use crate::world::{Action, ParticipantState, participant, transaction_name};

/// More rounds than any run needs.
const ROUNDS: usize = 12;

impl Run<'_> {
    /// Stops the faults, and checks that all transactions end.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.start_all()?;
        for _ in 0..ROUNDS {
            self.perform(&Action::Run)?;
            if self.unfinished().is_none() {
                return self.answer_all();
            }
            self.retry_unfinished_requests()?;
        }
        Err(format!(
            "no progress after the faults stopped: {}",
            self.unfinished().unwrap_or_default()
        ))
    }

    fn start_all(&mut self) -> Result<(), String> {
        for node in 1..=self.schedule.coordinators {
            self.perform(&Action::RestartCoordinator { node })?;
        }
        for number in 1..=self.schedule.participants {
            self.perform(&Action::RestartParticipant { participant: number })?;
        }
        Ok(())
    }

    /// Does the work of the drivers' timers, with `c1` as the leader.
    fn retry_unfinished_requests(&mut self) -> Result<(), String> {
        self.perform(&Action::TakeOver { node: 1 })?;
        for transaction in 1..=self.schedule.transactions.len() as u64 {
            let id = crate::world::transaction(transaction);
            for node in 1..=self.schedule.coordinators {
                if self.world.coordinator(node).running.contains_key(&id) {
                    self.perform(&Action::Resend { node, transaction })?;
                    self.perform(&Action::Read { node, transaction })?;
                }
            }
            for number in 1..=self.schedule.participants {
                self.release_abandoned_work(number, transaction)?;
                let entry = self.world.participant(&participant(number)).branches.get(&id);
                if entry.is_some_and(|entry| entry.branch.in_doubt().is_some()) {
                    self.perform(&Action::Ask {
                        participant: number,
                        transaction,
                        node: 1,
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Expires the deadline of joined work that no Prepare has reached, which releases its holds.
    fn release_abandoned_work(&mut self, number: usize, transaction: u64) -> Result<(), String> {
        let id = crate::world::transaction(transaction);
        let entry = self.world.participant(&participant(number)).branches.get(&id);
        let joined = entry.is_some_and(|entry| {
            let phase = entry.branch.phase();
            matches!(phase, BranchPhase::Joining { .. } | BranchPhase::Joined { .. })
        });
        if joined {
            self.perform(&Action::Expire {
                participant: number,
                transaction,
            })?;
        }
        Ok(())
    }

    /// Describes the first unfinished participant, branch or transaction.
    fn unfinished(&self) -> Option<String> {
        for (at, participant) in self.world.participants() {
            if participant.state != ParticipantState::Serving {
                return Some(format!("{at} is not serving"));
            }
            if let Some(id) = participant.resource.holds().first() {
                return Some(format!("{at} still has holds for {}", transaction_name(*id)));
            }
            for (id, entry) in &participant.branches {
                let phase = entry.branch.phase();
                if !matches!(phase, BranchPhase::Unknown | BranchPhase::Finished(_)) {
                    return Some(format!("{at} {} is {phase}", transaction_name(*id)));
                }
            }
        }
        for (id, record) in self.world.raft().table().records() {
            if !record.is_ended() {
                return Some(format!("{} is not acknowledged", transaction_name(*id)));
            }
        }
        for coordinator in self.world.coordinators() {
            for (id, running) in &coordinator.running {
                let phase = running.transaction.phase();
                if !matches!(phase, TransactionPhase::Ended { .. }) {
                    let (at, id) = (coordinator.node_run, transaction_name(*id));
                    return Some(format!("{at} {id} is {phase}"));
                }
            }
        }
        None
    }

    /// Every initiator retries, after which its transaction must be decided. The invariants check the
    /// answers.
    fn answer_all(&mut self) -> Result<(), String> {
        for (index, requests) in self.schedule.transactions.iter().enumerate() {
            for branches in requests {
                self.perform(&Action::Submit {
                    node: 1,
                    transaction: index as u64 + 1,
                    branches: branches.clone(),
                    blind: false,
                })?;
                self.perform(&Action::Run)?;
            }
            let id = crate::world::transaction(index as u64 + 1);
            if !self.world.raft().table().records().contains_key(&id) {
                return Err(format!(
                    "{} is undecided after a submit without faults",
                    transaction_name(id)
                ));
            }
        }
        match self.unfinished() {
            None => Ok(()),
            Some(what) => Err(format!(
                "unfinished work after every initiator was answered: {what}"
            )),
        }
    }
}
