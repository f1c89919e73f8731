//! Which processes a run kills, and when.

use std::time::Duration;

use reference_bank::BankName;
use unanimo_harness::faults::Schedule;

/// Downtime of a killed coordinator: longer than an election, so that a follower takes over.
const COORDINATOR_DOWNTIME: Duration = Duration::from_millis(1500);
/// Downtime of a killed bank or database server.
const BANK_DOWNTIME: Duration = Duration::from_secs(1);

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

impl Victim {
    /// How long the victim stays down before its restart.
    pub(super) fn downtime(self) -> Duration {
        match self {
            Self::Leader => COORDINATOR_DOWNTIME,
            Self::Bank(_) | Self::Database(_) => BANK_DOWNTIME,
        }
    }
}

/// Kills the leader at 25%, the bank of the hot account at 60%, and the database server of the first bank in
/// `on_database`, if any, at 80%.
pub(crate) fn usual(on_database: &[BankName]) -> Schedule<Victim> {
    let database = on_database.first().map(|&bank| (80, Victim::Database(bank)));
    let victims = [(25, Victim::Leader), (60, Victim::Bank(BankName::South))];
    Schedule::once(victims.into_iter().chain(database))
}

/// Schedules periodic kills for each interval that is given: of the leader, of the banks in turn, and of the
/// database servers of `on_database` in turn. Without `database_every`, the database servers join the banks'
/// rotation.
pub(crate) fn repeated(
    leader_every: Option<Duration>,
    bank_every: Option<Duration>,
    database_every: Option<Duration>,
    on_database: &[BankName],
) -> Schedule<Victim> {
    let mut banks = Vec::new();
    for bank in [BankName::South, BankName::North] {
        banks.push(Victim::Bank(bank));
        if database_every.is_none() && on_database.contains(&bank) {
            banks.push(Victim::Database(bank));
        }
    }
    let databases = on_database.iter().copied().map(Victim::Database).collect();
    let rotations = [
        leader_every.map(|every| (every, vec![Victim::Leader])),
        bank_every.map(|every| (every, banks)),
        database_every.map(|every| (every, databases)),
    ];
    Schedule::periodic(rotations.into_iter().flatten())
}

#[cfg(test)]
mod tests {
    use unanimo_harness::faults::Extent;

    use super::*;

    const LEADER: Victim = Victim::Leader;
    const SOUTH: Victim = Victim::Bank(BankName::South);
    const NORTH: Victim = Victim::Bank(BankName::North);

    /// The number of finished transfers at which the usual schedule kills each victim.
    fn killed_after(transfers: usize) -> Vec<(usize, Victim)> {
        let mut schedule = usual(&[]);
        let mut killed = Vec::new();
        for finished in 0..=transfers {
            let percent = Extent::Operations(transfers).percent(finished, Duration::ZERO);
            while let Some(victim) = schedule.take_due(percent) {
                killed.push((finished, victim));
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
        let mut schedule = usual(&[]);
        assert!(schedule.take_due(100).is_some());
        assert!(schedule.take_due(100).is_some());
        assert_eq!(schedule.take_due(100), None);
        assert_eq!(Schedule::<Victim>::default().take_due(100), None);
        assert_eq!(usual(&[]).repeats_due(Duration::MAX), []);
    }

    /// The victims of periodic kills within 12 seconds.
    fn killed_periodically(
        bank: Option<u64>,
        database: Option<u64>,
        on_database: &[BankName],
    ) -> Vec<Victim> {
        let [bank, database] = [bank, database].map(|every| every.map(Duration::from_secs));
        let mut schedule = repeated(None, bank, database, on_database);
        let mut killed = Vec::new();
        for now in (1..=12).map(Duration::from_secs) {
            for victim in schedule.repeats_due(now) {
                schedule.take_repeat(victim, now);
                killed.push(victim);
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
        let mut schedule = usual(&BankName::ALL);
        let victims: Vec<Victim> = std::iter::from_fn(|| schedule.take_due(100)).collect();
        assert_eq!(victims, [LEADER, SOUTH, north]);
    }

    #[test]
    fn the_leader_is_killed_periodically_and_the_banks_in_turn() {
        let seconds = Duration::from_secs;
        let mut schedule = repeated(Some(seconds(5)), Some(seconds(7)), None, &[]);
        let mut killed = Vec::new();
        for second in 0..=30 {
            for victim in schedule.repeats_due(seconds(second)) {
                schedule.take_repeat(victim, seconds(second));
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
    fn kills_of_different_kinds_stay_apart_while_a_database_recovers_slowly() {
        let every = Some(Duration::from_secs(15));
        let mut schedule = repeated(every, every, every, &[BankName::North]);
        let mut killed = Vec::new();
        for half_seconds in 0..=90 {
            let now = Duration::from_millis(500) * half_seconds;
            let recovers = (15..28).contains(&now.as_secs());
            for victim in schedule.repeats_due(now) {
                if recovers && victim == NORTH {
                    schedule.postpone(victim, now + Duration::from_millis(500));
                } else {
                    schedule.take_repeat(victim, now);
                    killed.push((now.as_secs(), victim));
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
        let mut schedule = repeated(every, every, every, &[BankName::North]);
        let mut killed = Vec::new();
        for second in 0..=30 {
            let now = Duration::from_secs(second);
            for victim in schedule.repeats_due(now) {
                schedule.take_repeat(victim, now);
                killed.push((second, victim));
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
