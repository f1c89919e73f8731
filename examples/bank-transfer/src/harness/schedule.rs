//! The schedule of kills.

use std::collections::VecDeque;
use std::time::Duration;

use crate::BankName;

/// Downtime of a killed coordinator: longer than an election, so that a follower takes over.
const COORDINATOR_DOWNTIME: Duration = Duration::from_millis(1500);
/// Downtime of a killed bank or database server.
const BANK_DOWNTIME: Duration = Duration::from_secs(1);
/// Maximum delay of a periodic fault. A longer delay would move it close to the next fault of another kind.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The process to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The current leader.
    Leader,
    /// The process of the named bank.
    Bank(BankName),
    /// The database server of a bank.
    Database(BankName),
}

/// One kill: its victim and the downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The process to kill.
    pub victim: Victim,
    /// How long the victim stays down before its restart.
    pub downtime: Duration,
}

impl Fault {
    fn of(victim: Victim) -> Self {
        let downtime = match victim {
            Victim::Leader => COORDINATOR_DOWNTIME,
            Victim::Bank(_) | Victim::Database(_) => BANK_DOWNTIME,
        };
        Self { victim, downtime }
    }
}

/// The length of a load: a number of transfers, or a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// A number of transfers.
    Transfers(usize),
    /// The load runs for this long.
    Time(Duration),
}

impl Extent {
    /// Progress in percent. A count of transfers is rounded up, so that even in a short load every fault is
    /// due before the last transfer ends.
    pub(crate) fn percent(self, finished: usize, elapsed: Duration) -> u128 {
        match self {
            Self::Transfers(all) => ((finished as u128 + 1) * 100 - 1) / (all.max(1) as u128),
            Self::Time(all) => elapsed.as_millis() * 100 / all.as_millis().max(1),
        }
    }
}

/// The faults of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    /// One-time faults with the progress in percent at which they are due, sorted.
    once: VecDeque<(u128, Fault)>,
    /// Periodic faults.
    repeated: Vec<PeriodicFault>,
    bank_pause: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PeriodicFault {
    /// The victims in rotation, with the next one at the front.
    victims: VecDeque<Victim>,
    every: Duration,
    /// Scheduled time of the next fault, from the start of the load. Slots stay `every` apart even if a fault
    /// is postponed.
    slot: Duration,
    /// Delay of the next fault, if it is postponed.
    delay: Duration,
}

impl PeriodicFault {
    /// Time of the next fault, from the start of the load.
    fn due(&self) -> Duration {
        self.slot + self.delay
    }
}

impl Schedule {
    /// No faults.
    pub fn none() -> Self {
        Self::default()
    }

    /// Kills the leader at 25%, the bank of the hot account at 60%, and the database server of the first bank
    /// in `on_database`, if any, at 80%.
    pub fn usual(on_database: &[BankName]) -> Self {
        let database = on_database.first().map(|&bank| (80, Victim::Database(bank)));
        let victims = [(25, Victim::Leader), (60, Victim::Bank(BankName::South))];
        let once = victims.into_iter().chain(database);
        Self {
            once: once
                .map(|(percent, victim)| (percent, Fault::of(victim)))
                .collect(),
            ..Self::default()
        }
    }

    /// Schedules periodic kills for each interval that is given: of the leader, of the banks in turn, and of
    /// the database servers of `on_database` in turn. Without `database_every`, the database servers join the
    /// banks' rotation.
    pub fn repeated(
        leader_every: Option<Duration>,
        bank_every: Option<Duration>,
        database_every: Option<Duration>,
        on_database: &[BankName],
    ) -> Self {
        let databases = || on_database.iter().map(|&bank| Victim::Database(bank));
        let mut banks = VecDeque::new();
        for bank in [BankName::South, BankName::North] {
            banks.push_back(Victim::Bank(bank));
            if database_every.is_none() {
                banks.extend(databases().filter(|&database| database == Victim::Database(bank)));
            }
        }
        let repeats = [
            (leader_every, VecDeque::from([Victim::Leader])),
            (bank_every, banks),
            (database_every, databases().collect()),
        ];
        let repeat = |(every, victims): (Option<Duration>, VecDeque<Victim>)| {
            let every = every.filter(|_| !victims.is_empty())?;
            Some(PeriodicFault {
                victims,
                every,
                slot: every,
                delay: Duration::ZERO,
            })
        };
        let mut repeated: Vec<PeriodicFault> = repeats.into_iter().filter_map(repeat).collect();
        // Kills that share an interval are staggered across it, so that their effects can be told apart.
        for index in 0..repeated.len() {
            let every = repeated[index].every;
            let count = |repeats: &[PeriodicFault]| {
                repeats.iter().filter(|other| other.every == every).count() as u32
            };
            repeated[index].slot = every * count(&repeated[..=index]) / count(&repeated);
        }
        Self {
            repeated,
            ..Self::default()
        }
    }

    /// Replaces the kills of the banks' processes with pauses of this length, if any.
    pub fn pausing_banks(self, bank_pause: Option<Duration>) -> Self {
        Self { bank_pause, ..self }
    }

    pub(crate) fn bank_pause(&self) -> Option<Duration> {
        self.bank_pause
    }

    /// Takes the next one-time fault if it is due.
    pub(crate) fn take_due(&mut self, percent: u128) -> Option<Fault> {
        if self.once.front().is_some_and(|(at, _)| *at <= percent) {
            self.once.pop_front().map(|(_, fault)| fault)
        } else {
            None
        }
    }

    /// Time of the next periodic fault, from the start of the load.
    pub(crate) fn next_repeat(&self) -> Option<Duration> {
        self.repeated.iter().map(PeriodicFault::due).min()
    }

    /// The victims whose periodic fault is due.
    pub(crate) fn repeats_due(&self, now: Duration) -> Vec<Victim> {
        let due = self.repeated.iter().filter(|repeat| repeat.due() <= now);
        due.filter_map(|repeat| repeat.victims.front().copied()).collect()
    }

    /// Takes a periodic fault that is due. The following fault keeps its regular slot, even if this one was
    /// postponed.
    pub(crate) fn take_repeat(&mut self, victim: Victim, now: Duration) -> Fault {
        for repeat in self.of(victim) {
            while repeat.slot <= now {
                repeat.slot += repeat.every;
            }
            repeat.delay = Duration::ZERO;
            repeat.victims.rotate_left(1);
        }
        Fault::of(victim)
    }

    /// Postpones a fault because too few other processes are running. If the delay would exceed `DELAY_MAX`,
    /// the fault moves to a later slot.
    pub(crate) fn postpone(&mut self, victim: Victim, until: Duration) {
        for repeat in self.of(victim) {
            while repeat.slot + DELAY_MAX < until {
                repeat.slot += repeat.every;
            }
            repeat.delay = until.saturating_sub(repeat.slot);
        }
    }

    /// The periodic faults that kill this victim next.
    fn of(&mut self, victim: Victim) -> impl Iterator<Item = &mut PeriodicFault> {
        let is_next = move |repeat: &&mut PeriodicFault| repeat.victims.front() == Some(&victim);
        self.repeated.iter_mut().filter(is_next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: Victim = Victim::Leader;
    const SOUTH: Victim = Victim::Bank(BankName::South);
    const NORTH: Victim = Victim::Bank(BankName::North);

    /// The number of finished transfers at which the usual schedule kills each victim.
    fn killed_after(transfers: usize) -> Vec<(usize, Victim)> {
        let mut schedule = Schedule::usual(&[]);
        let mut killed = Vec::new();
        for finished in 0..=transfers {
            let percent = Extent::Transfers(transfers).percent(finished, Duration::ZERO);
            while let Some(fault) = schedule.take_due(percent) {
                killed.push((finished, fault.victim));
            }
        }
        killed
    }

    #[test]
    fn the_usual_schedule_kills_the_leader_and_a_bank_however_few_transfers_there_are() {
        assert_eq!(killed_after(10_000), [(2500, LEADER), (6000, SOUTH)]);
        assert_eq!(killed_after(10), [(2, LEADER), (6, SOUTH)]);
        assert_eq!(killed_after(3), [(0, LEADER), (1, SOUTH)]);
        assert_eq!(killed_after(1), [(0, LEADER), (0, SOUTH)]);
    }

    #[test]
    fn a_load_that_jumps_ahead_gets_every_fault() {
        let mut schedule = Schedule::usual(&[]);
        assert!(schedule.take_due(100).is_some());
        assert!(schedule.take_due(100).is_some());
        assert_eq!(schedule.take_due(100), None);
        assert_eq!(Schedule::none().take_due(100), None);
        assert_eq!(Schedule::usual(&[]).repeats_due(Duration::MAX), []);
    }

    /// The victims of periodic kills within 12 seconds.
    fn killed_periodically(
        bank: Option<u64>,
        database: Option<u64>,
        on_database: &[BankName],
    ) -> Vec<Victim> {
        let [bank, database] = [bank, database].map(|every| every.map(Duration::from_secs));
        let mut schedule = Schedule::repeated(None, bank, database, on_database);
        let mut killed = Vec::new();
        for now in (1..=12).map(Duration::from_secs) {
            for victim in schedule.repeats_due(now) {
                killed.push(schedule.take_repeat(victim, now).victim);
            }
        }
        killed
    }

    #[test]
    fn databases_are_killed_in_turn_with_their_banks_or_at_an_interval_of_their_own() {
        let [north, south] = [BankName::North, BankName::South].map(Victim::Database);
        assert_eq!(
            killed_periodically(Some(4), None, &[BankName::North]),
            [SOUTH, NORTH, north]
        );
        assert_eq!(
            killed_periodically(Some(3), None, &BankName::ALL),
            [SOUTH, south, NORTH, north]
        );
        assert_eq!(
            killed_periodically(None, Some(4), &BankName::ALL),
            [north, south, north]
        );
        assert_eq!(
            killed_periodically(Some(5), Some(6), &[BankName::North]),
            [SOUTH, north, NORTH, north]
        );
        let mut usual = Schedule::usual(&BankName::ALL);
        let victims: Vec<Victim> = std::iter::from_fn(|| usual.take_due(100))
            .map(|fault| fault.victim)
            .collect();
        assert_eq!(victims, [LEADER, SOUTH, north]);
    }

    #[test]
    fn progress_of_a_timed_load_is_the_elapsed_time() {
        let extent = Extent::Time(Duration::from_secs(60));
        let percent = |seconds| extent.percent(1_000_000, Duration::from_secs(seconds));
        assert_eq!([0, 15, 60].map(percent), [0, 25, 100]);
    }

    #[test]
    fn the_leader_is_killed_periodically_and_the_banks_in_turn() {
        let seconds = Duration::from_secs;
        let mut schedule = Schedule::repeated(Some(seconds(5)), Some(seconds(7)), None, &[]);
        let mut killed = Vec::new();
        for second in 0..=30 {
            for victim in schedule.repeats_due(seconds(second)) {
                assert_eq!(schedule.take_repeat(victim, seconds(second)).victim, victim);
                killed.push((second, victim));
            }
        }
        let expected = [
            (5, LEADER),
            (7, SOUTH),
            (10, LEADER),
            (14, NORTH),
            (15, LEADER),
            (20, LEADER),
            (21, SOUTH),
            (25, LEADER),
            (28, NORTH),
            (30, LEADER),
        ];
        assert_eq!(killed, expected);
    }

    #[test]
    fn missed_kills_are_skipped() {
        let seconds = Duration::from_secs;
        let mut schedule = Schedule::repeated(Some(seconds(5)), None, None, &[]);
        assert_eq!(schedule.next_repeat(), Some(seconds(5)));
        schedule.postpone(LEADER, seconds(6));
        assert_eq!(schedule.repeats_due(seconds(5)), []);
        assert_eq!(schedule.repeats_due(seconds(17)), [LEADER]);
        schedule.take_repeat(LEADER, seconds(17));
        assert_eq!(schedule.next_repeat(), Some(seconds(20)));
    }

    #[test]
    fn a_postponed_kill_does_not_shift_later_ones() {
        let ms = Duration::from_millis;
        let mut schedule = Schedule::repeated(None, Some(ms(5000)), None, &[]);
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

    #[test]
    fn kills_of_different_kinds_stay_apart_while_a_database_recovers_slowly() {
        let every = Some(Duration::from_secs(15));
        let mut schedule = Schedule::repeated(every, every, every, &[BankName::North]);
        let mut killed = Vec::new();
        for half_seconds in 0..=90 {
            let now = Duration::from_millis(500) * half_seconds;
            let recovers = (15..28).contains(&now.as_secs());
            for victim in schedule.repeats_due(now) {
                if recovers && victim == NORTH {
                    schedule.postpone(victim, now + Duration::from_millis(500));
                } else {
                    killed.push((now.as_secs(), schedule.take_repeat(victim, now).victim));
                }
            }
        }
        let database = Victim::Database(BankName::North);
        let expected = [
            (5, LEADER),
            (10, SOUTH),
            (15, database),
            (20, LEADER),
            (30, database),
            (35, LEADER),
            (40, NORTH),
            (45, database),
        ];
        assert_eq!(killed, expected);
    }

    #[test]
    fn kills_with_the_same_interval_are_spread_over_it() {
        let every = Some(Duration::from_secs(15));
        let mut schedule = Schedule::repeated(every, every, every, &[BankName::North]);
        let mut killed = Vec::new();
        for second in 0..=30 {
            let now = Duration::from_secs(second);
            for victim in schedule.repeats_due(now) {
                killed.push((second, schedule.take_repeat(victim, now).victim));
            }
        }
        let database = Victim::Database(BankName::North);
        let expected = [
            (5, LEADER),
            (10, SOUTH),
            (15, database),
            (20, LEADER),
            (25, NORTH),
            (30, database),
        ];
        assert_eq!(killed, expected);
    }
}
