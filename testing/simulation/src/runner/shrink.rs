//! Shrinks a schedule that violates a rule. It tries fewer faults, transactions and message fates (losses,
//! duplicates and delays), a shorter run, and default knobs, and keeps each change after which the same rule
//! is still violated.
//!
//! Removing a part changes nothing else, because each draw of a run depends only on its purpose
//! ([`Rng`](crate::rng::Rng)). The fates of messages are recorded first, so that they can be removed like
//! other parts. The exception is removing a `Work`: later initiators are renumbered, and keep their faults
//! and fates but draw other latencies.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::node::Node;
use crate::observer::BrokenInvariant;
use crate::runner::run::{RunResult, TranscriptFormat, run};
use crate::schedule::{Fates, FaultKind, Knobs, Schedule};

/// Maximum number of runs. The result is small enough to read by then.
const MAX_RUNS: u32 = 4_000;

/// A schedule that violates a rule, while it is being shrunk.
pub(crate) struct Shrinker {
    schedule: Schedule,
    broken: BrokenInvariant,
    runs: u32,
}

impl Shrinker {
    /// None if the schedule violates no rule.
    pub(crate) fn of(schedule: Schedule) -> Option<Self> {
        let outcome = run(&Rc::new(schedule.clone()), TranscriptFormat::Nothing);
        let broken = outcome.broken.clone()?;
        let mut shrinking = Self {
            schedule,
            broken,
            runs: 1,
        };
        shrinking.list_fates(&outcome);
        Some(shrinking)
    }

    /// Replaces drawn fates by the recorded ones.
    fn list_fates(&mut self, outcome: &RunResult) {
        let listed: BTreeMap<_, _> = outcome.fates.iter().copied().collect();
        let defaults = Knobs::default();
        let knobs = Knobs {
            loss: defaults.loss,
            repeat: defaults.repeat,
            hold: defaults.hold,
            hold_max_ms: defaults.hold_max_ms,
            ..self.schedule.knobs.clone()
        };
        let mut candidate = Schedule {
            fates: Fates::Listed(listed),
            ..self.schedule.clone()
        };
        self.accept_if_failing(candidate.clone());
        candidate.knobs = knobs;
        self.accept_if_failing(candidate);
    }

    /// The smallest schedule found, the rule that it violates, and the number of runs.
    pub(crate) fn finish(mut self) -> (Schedule, BrokenInvariant, u32) {
        loop {
            let before = self.size();
            self.shorten();
            self.remove_faults();
            self.remove_works();
            self.remove_fates();
            self.reset_knobs();
            if self.size() >= before || self.runs >= MAX_RUNS {
                return (self.schedule, self.broken, self.runs);
            }
        }
    }

    fn size(&self) -> usize {
        let fates = match &self.schedule.fates {
            Fates::Drawn => usize::MAX / 2,
            Fates::Listed(fates) => fates.len(),
        };
        let defaults = Knobs::default().list();
        let knobs = self.schedule.knobs.list();
        let changed = knobs.iter().zip(&defaults).filter(|(one, other)| one != other);
        fates + self.schedule.works.len() + self.schedule.faults.len() + changed.count()
    }

    fn accept_if_failing(&mut self, candidate: Schedule) -> bool {
        if self.runs >= MAX_RUNS {
            return false;
        }
        self.runs += 1;
        let outcome = run(&Rc::new(candidate.clone()), TranscriptFormat::Nothing);
        match outcome.broken {
            Some(broken) if broken.invariant == self.broken.invariant => {
                self.schedule = candidate;
                self.broken = broken;
                true
            }
            Some(_) | None => false,
        }
    }

    /// Ends the schedule at the violation.
    fn shorten(&mut self) {
        let end_ms = self.broken.at_us / 1000 + 1;
        let mut candidate = self.schedule.clone();
        while let Some(index) = candidate.works.iter().rposition(|work| work.at_ms > end_ms) {
            remove_initiators(&mut candidate, index, index + 1);
        }
        candidate.faults.retain(|fault| fault.at_ms <= end_ms);
        if candidate != self.schedule {
            self.accept_if_failing(candidate);
        }
        for part in [2, 4, 8] {
            let mut candidate = self.schedule.clone();
            let until = &mut candidate.knobs.faults_until_ms;
            *until -= *until / part;
            self.accept_if_failing(candidate);
        }
    }

    fn remove_faults(&mut self) {
        let count = self.schedule.faults.len();
        self.remove_ranges(count, |schedule, from, to| {
            schedule.faults.drain(from..to);
        });
    }

    fn remove_works(&mut self) {
        let count = self.schedule.works.len();
        self.remove_ranges(count, remove_initiators);
    }

    fn remove_fates(&mut self) {
        let Fates::Listed(fates) = &self.schedule.fates else {
            return;
        };
        let count = fates.len();
        self.remove_ranges(count, |schedule, from, to| {
            if let Fates::Listed(fates) = &mut schedule.fates {
                let keys: Vec<_> = fates.keys().copied().skip(from).take(to - from).collect();
                for key in keys {
                    fates.remove(&key);
                }
            }
        });
    }

    /// Tries to remove ranges from a list, halving the length of the ranges after each pass.
    fn remove_ranges(&mut self, mut count: usize, remove_range: impl Fn(&mut Schedule, usize, usize)) {
        let mut length = count.next_power_of_two();
        while length > 0 {
            let mut from = 0;
            while from < count {
                let to = (from + length).min(count);
                let mut candidate = self.schedule.clone();
                remove_range(&mut candidate, from, to);
                if self.accept_if_failing(candidate) {
                    count -= to - from;
                } else {
                    from = to;
                }
            }
            length /= 2;
        }
    }

    /// Resets each knob to its default.
    fn reset_knobs(&mut self) {
        for (name, default_value) in Knobs::default().list() {
            let mut candidate = self.schedule.clone();
            let Some(knob) = candidate.knobs.named(name) else {
                continue;
            };
            if *knob != default_value && name != "faults_until_ms" {
                *knob = default_value;
                self.accept_if_failing(candidate);
            }
        }
    }
}

/// Removes a range of `Work` items with the faults and fates of their initiators, and renumbers the later
/// initiators.
fn remove_initiators(schedule: &mut Schedule, start: usize, end: usize) {
    schedule.works.drain(start..end);
    // Returns whether the node remains.
    let renumber = |node: &mut Node| match node {
        Node::Initiator(index) if usize::from(*index) >= end => {
            *index -= (end - start) as u16;
            true
        }
        Node::Initiator(index) => usize::from(*index) < start,
        Node::Coordinator(_) | Node::Participant(_) => true,
    };
    schedule.faults.retain_mut(|fault| match &mut fault.fault_kind {
        FaultKind::CrashAll { .. } => true,
        FaultKind::Cut { from, to, .. } => renumber(from) && renumber(to),
        FaultKind::Crash { node, .. }
        | FaultKind::FailSync { node, .. }
        | FaultKind::Isolate { node, .. }
        | FaultKind::Slow { node, .. }
        | FaultKind::Replay { node, .. }
        | FaultKind::Jump { node, .. }
        | FaultKind::Copy { node }
        | FaultKind::FallBack { node, .. }
        | FaultKind::Restart { node, .. }
        | FaultKind::Elect { node } => renumber(node),
    });
    if let Fates::Listed(fates) = &mut schedule.fates {
        for (mut key, fate) in std::mem::take(fates) {
            if renumber(&mut key.from) && renumber(&mut key.to) {
                fates.insert(key, fate);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_and_fates_follow_their_initiators_when_works_are_removed() {
        let script = |initiator: u32, transaction: u32| {
            format!(
                "work 1000 t{transaction} c1 3000 ask
                 fault 900 cut i{initiator} c1 for={transaction}
                 fault 900 isolate i{initiator} for={transaction}
                 fate c1 i{initiator} Answered t{transaction} 0 lost\n"
            )
        };
        let parse = |parts: &[String]| Schedule::from_text(&parts.concat()).unwrap();
        let mut schedule = parse(&[script(1, 1), script(2, 2), script(3, 3), script(4, 4)]);
        remove_initiators(&mut schedule, 1, 3);
        assert_eq!(schedule, parse(&[script(1, 1), script(2, 4)]));
    }
}
