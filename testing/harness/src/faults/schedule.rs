//! When to inject which fault during a load.
//!
//! A [`Schedule`] only does the arithmetic: it has no clock and kills nothing. Its owner tells it how far the
//! load is, takes the victims that are due, and kills or pauses them. A victim is any value that the owner
//! can act on, such as "the leader" or the name of a service.
//!
//! A one-time fault is due at a percentage of the load, so that it happens however short the load is. A
//! periodic fault has slots at a fixed interval. If the cluster cannot spare the victim yet, the owner
//! postpones the fault. That does not shift the later slots, so faults of different kinds stay apart and
//! their effects can be told from each other.

use std::collections::VecDeque;
use std::time::Duration;

/// Maximum delay of a periodic fault. A longer delay would move it close to the next fault of another kind.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The length of a load: a number of operations, or a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// A number of operations.
    Operations(usize),
    /// The load runs for this long.
    Time(Duration),
}

impl Extent {
    /// Progress in percent. A count of operations is rounded up, so that even in a short load every fault is
    /// due before the last operation ends.
    pub fn percent(self, finished: usize, elapsed: Duration) -> u128 {
        match self {
            Self::Operations(all) => ((finished as u128 + 1) * 100 - 1) / (all.max(1) as u128),
            Self::Time(all) => elapsed.as_millis() * 100 / all.as_millis().max(1),
        }
    }
}

/// The faults of a run, with victims of type `V`. The default has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule<V> {
    /// One-time faults with the progress in percent at which they are due, sorted.
    once: VecDeque<(u128, V)>,
    repeated: Vec<PeriodicFault<V>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PeriodicFault<V> {
    /// The victims in rotation, with the next one at the front.
    victims: VecDeque<V>,
    every: Duration,
    /// Scheduled time of the next fault, from the start of the load. Slots stay `every` apart even if a fault
    /// is postponed.
    slot: Duration,
    /// Delay of the next fault, if it is postponed.
    delay: Duration,
}

impl<V> PeriodicFault<V> {
    /// Time of the next fault, from the start of the load.
    fn due(&self) -> Duration {
        self.slot + self.delay
    }
}

impl<V> Default for Schedule<V> {
    fn default() -> Self {
        Self {
            once: VecDeque::new(),
            repeated: Vec::new(),
        }
    }
}

impl<V: Copy + PartialEq> Schedule<V> {
    /// Hits each victim once, when the load has reached its percentage.
    pub fn once(faults: impl IntoIterator<Item = (u128, V)>) -> Self {
        let mut once = Vec::from_iter(faults);
        once.sort_by_key(|(percent, _)| *percent);
        Self {
            once: once.into(),
            ..Self::default()
        }
    }

    /// For each interval, hits its victims in turn. Rotations that have the same interval are staggered
    /// across it.
    pub fn periodic(rotations: impl IntoIterator<Item = (Duration, Vec<V>)>) -> Self {
        let rotations = rotations.into_iter().filter(|(_, victims)| !victims.is_empty());
        let mut repeated = Vec::from_iter(rotations.map(|(every, victims)| PeriodicFault {
            victims: victims.into(),
            every,
            slot: every,
            delay: Duration::ZERO,
        }));
        for index in 0..repeated.len() {
            let every = repeated[index].every;
            let count = |repeats: &[PeriodicFault<V>]| {
                repeats.iter().filter(|other| other.every == every).count() as u32
            };
            repeated[index].slot = every * count(&repeated[..=index]) / count(&repeated);
        }
        Self {
            repeated,
            ..Self::default()
        }
    }

    /// Takes the victim of the next one-time fault if that is due.
    pub fn take_due(&mut self, percent: u128) -> Option<V> {
        if self.once.front().is_some_and(|(at, _)| *at <= percent) {
            self.once.pop_front().map(|(_, victim)| victim)
        } else {
            None
        }
    }

    /// Time of the next periodic fault, from the start of the load.
    pub fn next_repeat(&self) -> Option<Duration> {
        self.repeated.iter().map(PeriodicFault::due).min()
    }

    /// The victims whose periodic fault is due.
    pub fn repeats_due(&self, now: Duration) -> Vec<V> {
        let due = self.repeated.iter().filter(|repeat| repeat.due() <= now);
        due.filter_map(|repeat| repeat.victims.front().copied()).collect()
    }

    /// Takes a periodic fault that is due. The following fault keeps its regular slot, even if this one was
    /// postponed.
    pub fn take_repeat(&mut self, victim: V, now: Duration) {
        for repeat in self.of(victim) {
            while repeat.slot <= now {
                repeat.slot += repeat.every;
            }
            repeat.delay = Duration::ZERO;
            repeat.victims.rotate_left(1);
        }
    }

    /// Postpones a fault because too few other processes are running. If the delay would exceed one second,
    /// the fault moves to a later slot.
    pub fn postpone(&mut self, victim: V, until: Duration) {
        for repeat in self.of(victim) {
            while repeat.slot + DELAY_MAX < until {
                repeat.slot += repeat.every;
            }
            repeat.delay = until.saturating_sub(repeat.slot);
        }
    }

    /// The periodic faults that kill this victim next.
    fn of(&mut self, victim: V) -> impl Iterator<Item = &mut PeriodicFault<V>> {
        let is_next = move |repeat: &&mut PeriodicFault<V>| repeat.victims.front() == Some(&victim);
        self.repeated.iter_mut().filter(is_next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: &str = "leader";
    const SOUTH: &str = "south";
    const NORTH: &str = "north";

    #[test]
    fn progress_of_a_timed_load_is_the_elapsed_time() {
        let extent = Extent::Time(Duration::from_secs(60));
        let percent = |seconds| extent.percent(1_000_000, Duration::from_secs(seconds));
        assert_eq!([0, 15, 60].map(percent), [0, 25, 100]);
    }

    #[test]
    fn missed_kills_are_skipped() {
        let seconds = Duration::from_secs;
        let mut schedule = Schedule::periodic([(seconds(5), vec![LEADER])]);
        assert_eq!(schedule.next_repeat(), Some(seconds(5)));
        schedule.postpone(LEADER, seconds(6));
        assert!(schedule.repeats_due(seconds(5)).is_empty());
        assert_eq!(schedule.repeats_due(seconds(17)), [LEADER]);
        schedule.take_repeat(LEADER, seconds(17));
        assert_eq!(schedule.next_repeat(), Some(seconds(20)));
    }

    #[test]
    fn a_postponed_kill_does_not_shift_later_ones() {
        let ms = Duration::from_millis;
        let mut schedule = Schedule::periodic([(ms(5000), vec![SOUTH, NORTH])]);
        schedule.postpone(SOUTH, ms(5050));
        schedule.postpone(SOUTH, ms(6000));
        assert_eq!(schedule.next_repeat(), Some(ms(6000)));
        schedule.take_repeat(SOUTH, ms(6000));
        assert_eq!(schedule.next_repeat(), Some(ms(10_000)));
        // A delay above `DELAY_MAX` moves the kill to the next slot, with the same victim.
        schedule.postpone(NORTH, ms(11_001));
        assert_eq!(schedule.next_repeat(), Some(ms(15_000)));
        assert_eq!(schedule.repeats_due(ms(15_000)), [NORTH]);
    }
}
