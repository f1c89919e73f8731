//! When a new generation of a participant may replace the registered one.
//!
//! Suppose that somebody loads a dump of the production database into a staging environment, and starts the
//! service there with the production settings. That copy has a complete journal and begins a higher
//! generation, so it passes the checks of [registration](crate::registration). The table would register it,
//! the original's votes would stop counting, and production's transactions would go to staging.
//!
//! The registration alone does not differ from that of an ordinary restart. The difference is that the
//! original still runs. So before the leader records a higher generation, it probes the registered addresses:
//!
//! | The probes find | The new generation |
//! |---|---|
//! | a process of the registered generation that can write | waits for as long as that lasts |
//! | no such process, but an address that does not answer | waits 5 s, or 30 s from the last answer |
//! | only closed ports, errors, or processes that cannot write | is registered |
//!
//! It does not wait for a silent address if another registered address already runs the new generation, as
//! after a restart of a shared database. An operator can [admit](Succession::admit) a generation that waits.
//!
//! This protects availability, and depends on timeouts. Safety rests on R11 alone: whichever generation is
//! registered, only its votes count.

use std::time::Duration;

use crate::Generation;
use crate::mutants::{self, Mutant};
use crate::table::Witness;

/// How long a new generation waits for a registered process that has never answered a probe. It delays a
/// participant that has moved from a dead machine to another address.
const SILENT_AT_FIRST: Duration = Duration::from_secs(5);

/// How long it waits for a process that has answered earlier. A copy retries for as long as it runs, and must
/// not get in through a pause.
const SILENT_AFTER_ANSWER: Duration = Duration::from_secs(30);

/// The number of waiting generations that the leader remembers for an operator (R14).
const MAX_WAITING: usize = 8;

/// The result of probing one registered address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// A process of this generation runs there, and can write.
    Writes(Generation),
    /// No process serves the participant there, or it cannot write.
    Unfit,
    /// No answer has arrived in time.
    Silent,
}

/// Why a new generation waits. Each variant has the index of the probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A process of the registered generation answers, and can write.
    Running(usize),
    /// A registered process may still run.
    Silent(usize),
}

/// Whether the table would replace the `registered` generation by the `offered` one, so that the registered
/// processes are probed first.
pub fn would_replace(registered: Witness, offered: Witness) -> bool {
    offered.generation > registered.generation && offered.position >= registered.position
}

/// What a leader knows about the would-be successors of one registered generation. A new leader starts
/// afresh.
#[derive(Clone, Debug)]
pub struct Succession {
    registered: Generation,
    /// Until when a silent process counts as running.
    patience_until: Duration,
    /// Oldest first.
    waiting: Vec<Generation>,
    admitted: Option<Generation>,
}

impl Succession {
    /// Begins when the first successor registers. All times are those of one monotonic clock.
    pub fn new(registered: Generation, now: Duration) -> Self {
        Self {
            registered,
            patience_until: now + SILENT_AT_FIRST,
            waiting: Vec::new(),
            admitted: None,
        }
    }

    /// The generation that the others would replace.
    pub fn registered(&self) -> Generation {
        self.registered
    }

    /// The generations that were last told to wait.
    pub fn waiting(&self) -> &[Generation] {
        &self.waiting
    }

    /// Lets this generation register regardless of the probes, at an operator's command.
    pub fn admit(&mut self, generation: Generation) {
        self.admitted = Some(generation);
    }

    /// Decides on a registration, given a probe of each registered address.
    ///
    /// # Errors
    ///
    /// The reason why the `offered` generation has to wait.
    pub fn check(
        &mut self,
        offered: Generation,
        probes: &[ProbeResult],
        now: Duration,
    ) -> Result<(), Obstacle> {
        if self.admitted == Some(offered) || mutants::is_on(Mutant::M42) {
            return Ok(());
        }
        let find = |wanted| probes.iter().position(|probe| *probe == wanted);
        // A registered process that has just restarted has a higher generation, which it is about to
        // register.
        let is_rival = |probe: &ProbeResult| matches!(*probe, ProbeResult::Writes(one) if one >= self.registered && one != offered);
        let obstacle = match (probes.iter().position(is_rival), find(ProbeResult::Silent)) {
            (Some(running), _) => {
                self.patience_until = now + SILENT_AFTER_ANSWER;
                Obstacle::Running(running)
            }
            // The registered processes have moved on themselves, as after a restart of their database.
            (None, _) if find(ProbeResult::Writes(offered)).is_some() => return Ok(()),
            (None, Some(silent)) if now < self.patience_until => Obstacle::Silent(silent),
            (None, _) => return Ok(()),
        };
        self.waiting.retain(|known| *known != offered);
        if self.waiting.len() == MAX_WAITING {
            self.waiting.remove(0);
        }
        self.waiting.push(offered);
        Err(obstacle)
    }
}

#[cfg(test)]
mod tests {
    use super::ProbeResult::{Silent, Unfit, Writes};
    use super::*;

    const OLD: Generation = Generation(1);
    const NEW: Generation = Generation(2);

    fn second(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    #[test]
    fn a_new_generation_waits_only_for_a_process_that_may_still_write() {
        for (probes, at, expected) in [
            (&[][..], 0, Ok(())),
            (&[Unfit], 0, Ok(())),
            (&[Unfit, Writes(OLD)], 99, Err(Obstacle::Running(1))),
            (&[Writes(NEW), Writes(OLD)], 0, Err(Obstacle::Running(1))),
            (&[Writes(NEW), Silent], 0, Ok(())),
            (&[Writes(Generation(3))], 99, Err(Obstacle::Running(0))),
            (&[Unfit, Silent], 4, Err(Obstacle::Silent(1))),
            (&[Unfit, Silent], 5, Ok(())),
        ] {
            let found = Succession::new(OLD, second(0)).check(NEW, probes, second(at));
            assert_eq!(found, expected, "{probes:?} after {at} s");
        }
    }

    #[test]
    fn a_pause_of_a_process_that_has_answered_lets_no_copy_in() {
        let mut succession = Succession::new(OLD, second(0));
        assert!(succession.check(NEW, &[Writes(OLD)], second(100)).is_err());
        assert!(succession.check(NEW, &[Silent], second(129)).is_err());
        assert!(succession.check(NEW, &[Silent], second(130)).is_ok());
    }

    #[test]
    fn an_operator_admits_one_of_the_waiting_generations() {
        let mut succession = Succession::new(OLD, second(0));
        let all: Vec<Generation> = (2..12).map(Generation).collect();
        for copy in all.iter().chain(&all) {
            assert!(succession.check(*copy, &[Writes(OLD)], second(0)).is_err());
        }
        assert_eq!(succession.waiting(), &all[2..]);
        succession.admit(all[5]);
        assert!(succession.check(all[4], &[Writes(OLD)], second(0)).is_err());
        assert!(succession.check(all[5], &[Writes(OLD)], second(0)).is_ok());
    }
}
