//! The healing phase: the faults stop, all nodes run, and unfinished work is retried. Then all transactions
//! must end.

use super::Run;
use crate::driver::Member;
use crate::invariants;
use crate::world::transaction;

/// More rounds than any run needs.
const ROUNDS: usize = 12;

impl Run<'_> {
    /// Stops the faults, and checks that all transactions end.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        for node in 1..=self.schedule.coordinators {
            self.perform(format!("restart c{node}"))?;
        }
        for at in (1..=self.schedule.participants).map(Member) {
            self.perform(format!("restart {at}"))?;
        }
        for _ in 0..ROUNDS {
            self.perform("run")?;
            if self.unfinished().is_none() {
                return self.answer_all();
            }
            self.fire_timers()?;
        }
        let what = self.unfinished().unwrap_or_default();
        Err(format!("no progress after the faults stopped: {what}"))
    }

    /// Does the work of the drivers' timers, with `c1` as the leader.
    fn fire_timers(&mut self) -> Result<(), String> {
        self.perform("take-over c1")?;
        for number in 1..=self.schedule.transactions.len() {
            let id = transaction(number);
            for node in 1..=self.schedule.coordinators {
                if self.world.cluster.node(node).running.contains_key(&id) {
                    self.perform(format!("resend c{node} t{number}"))?;
                    self.perform(format!("read c{node} t{number}"))?;
                }
            }
            for at in (1..=self.schedule.participants).map(Member) {
                let participant = self.world.cluster.participant(at);
                let branch = participant.branches.get(&id);
                if participant.is_in_doubt(id) {
                    self.perform(format!("ask {at} t{number} c1"))?;
                } else if branch.is_some_and(|branch| branch.join_deadline().is_some()) {
                    // No Prepare has reached the joined work, so only its deadline releases the holds.
                    self.perform(format!("expire {at} t{number}"))?;
                }
            }
        }
        Ok(())
    }

    fn unfinished(&self) -> Option<&'static str> {
        let cluster = &self.world.cluster;
        invariants::unfinished(cluster, &self.world.outside.checker.history, cluster.nodes())
    }

    /// Every initiator retries, after which its transaction must be decided. The invariants check the
    /// answers.
    fn answer_all(&mut self) -> Result<(), String> {
        for (number, requests) in (1..).zip(&self.schedule.transactions) {
            for request in requests {
                self.perform(format!("submit c1 t{number} {}", super::branches(request)))?;
                self.perform("run")?;
            }
            if self.world.cluster.record(transaction(number)).is_none() {
                return Err(format!("t{number} is undecided after a submit without faults"));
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
