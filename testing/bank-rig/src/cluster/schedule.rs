//! Which processes a run kills, and when.

use std::time::Duration;

use reference_bank::BankName;
use unanimo_harness::faults::{Fault, Outage, Schedule, Victim};

use crate::cluster::Role;

/// A killed leader stays down for longer than an election, so that a follower takes over.
const LEADER: Fault<Role> = (Victim::Leader, Outage::Down(Duration::from_millis(1500)));
/// What usually happens to a bank or a database server.
const KILLED: Outage = Outage::Down(Duration::from_secs(1));

const fn kill(role: Role) -> Fault<Role> {
    (Victim::Role(role), KILLED)
}

/// Kills the leader at 25%, the bank of the hot account at 60%, and the database server of the first bank in
/// `on_database`, if any, at 80%.
pub(crate) fn usual(on_database: &[BankName]) -> Schedule<Fault<Role>> {
    let database = on_database.first().map(|&bank| (80, kill(Role::Database(bank))));
    let faults = [(25, LEADER), (60, kill(Role::bank(BankName::South)))];
    Schedule::once(faults.into_iter().chain(database))
}

/// Periodic faults, for each interval that is given.
#[derive(Default)]
pub(crate) struct Periodic<'a> {
    /// Kills the leader.
    pub(crate) leader_every: Option<Duration>,
    /// Kills the banks in turn, and of each bank its processes in turn.
    pub(crate) bank_every: Option<Duration>,
    /// Kills the database servers in turn. Without it, they join the banks' rotation.
    pub(crate) database_every: Option<Duration>,
    /// The banks that have a database server.
    pub(crate) on_database: &'a [BankName],
    /// The number of processes of each of these banks.
    pub(crate) processes: Option<u16>,
    /// If set, the banks' processes are paused for this long instead of killed.
    pub(crate) pause: Option<Duration>,
}

impl Periodic<'_> {
    pub(crate) fn schedule(&self) -> Schedule<Fault<Role>> {
        let outage = self.pause.map_or(KILLED, Outage::Paused);
        let mut banks = Vec::new();
        for number in 1..=self.processes.unwrap_or(1) {
            for bank in [BankName::South, BankName::North] {
                let has_database = self.on_database.contains(&bank);
                let process = Role::Bank(bank, if has_database { number } else { 1 });
                banks.push((Victim::Role(process), outage));
                if has_database && self.database_every.is_none() {
                    banks.push(kill(Role::Database(bank)));
                }
            }
        }
        let databases = self.on_database.iter().map(|&bank| kill(Role::Database(bank)));
        let rotations = [
            self.leader_every.map(|every| (every, vec![LEADER])),
            self.bank_every.map(|every| (every, banks)),
            self.database_every.map(|every| (every, databases.collect())),
        ];
        Schedule::periodic(rotations.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use unanimo_harness::faults::Extent;

    use super::*;

    const SOUTH: Fault<Role> = kill(Role::bank(BankName::South));
    const NORTH: Fault<Role> = kill(Role::bank(BankName::North));

    /// The number of finished transfers at which the usual schedule kills each victim.
    fn killed_after(transfers: usize) -> Vec<(usize, Fault<Role>)> {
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
        assert_eq!(Schedule::<Fault<Role>>::default().take_due(100), None);
        assert_eq!(usual(&[]).repeats_due(Duration::MAX), []);
    }

    /// The faults within this many seconds, each with its second. The intervals are those of the leader, the
    /// banks and the databases. The north bank cannot be spared in the seconds `recovering`.
    fn killed(
        intervals: [Option<u64>; 3],
        periodic: Periodic<'_>,
        seconds: u32,
        recovering: std::ops::Range<u64>,
    ) -> Vec<(u64, Fault<Role>)> {
        let [leader_every, bank_every, database_every] =
            intervals.map(|every| every.map(Duration::from_secs));
        let periodic = Periodic {
            leader_every,
            bank_every,
            database_every,
            ..periodic
        };
        let (mut schedule, mut killed, step) = (periodic.schedule(), Vec::new(), Duration::from_millis(500));
        for now in (0..=2 * seconds).map(|steps| step * steps) {
            for fault in schedule.repeats_due(now) {
                if fault == NORTH && recovering.contains(&now.as_secs()) {
                    schedule.postpone(fault, now + step);
                } else {
                    schedule.take_repeat(fault, now);
                    killed.push((now.as_secs(), fault));
                }
            }
        }
        killed
    }

    fn on(on_database: &[BankName]) -> Periodic<'_> {
        Periodic {
            on_database,
            ..Periodic::default()
        }
    }

    /// The faults of banks and databases within 12 seconds.
    fn victims(bank: Option<u64>, database: Option<u64>, periodic: Periodic<'_>) -> Vec<Fault<Role>> {
        let killed = killed([None, bank, database], periodic, 12, 0..0);
        killed.into_iter().map(|(_, fault)| fault).collect()
    }

    #[test]
    fn databases_are_killed_in_turn_with_their_banks_or_at_an_interval_of_their_own() {
        let [north, south] = BankName::ALL.map(|bank| kill(Role::Database(bank)));
        let (one, both) = (&[BankName::North], &BankName::ALL);
        assert_eq!(victims(Some(4), None, on(one)), [SOUTH, NORTH, north]);
        assert_eq!(victims(Some(3), None, on(both)), [SOUTH, south, NORTH, north]);
        assert_eq!(victims(None, Some(4), on(both)), [north, south, north]);
        assert_eq!(victims(Some(5), Some(6), on(one)), [SOUTH, north, NORTH, north]);
        let mut schedule = usual(both);
        let faults = Vec::from_iter(std::iter::from_fn(|| schedule.take_due(100)));
        assert_eq!(faults, [LEADER, SOUTH, north]);
    }

    #[test]
    fn the_processes_of_a_bank_are_paused_in_turn() {
        let pause = Duration::from_secs(7);
        let periodic = Periodic {
            processes: Some(2),
            pause: Some(pause),
            ..on(&[BankName::North])
        };
        let (south, north) = (Role::bank(BankName::South), |number| {
            Role::Bank(BankName::North, number)
        });
        let expected =
            [south, north(1), south, north(2)].map(|role| (Victim::Role(role), Outage::Paused(pause)));
        assert_eq!(victims(Some(3), Some(60), periodic), expected);
    }

    #[test]
    fn the_leader_is_killed_periodically_and_the_banks_in_turn() {
        let (seconds, faults): (Vec<_>, Vec<_>) = killed([Some(5), Some(7), None], on(&[]), 30, 0..0)
            .into_iter()
            .unzip();
        assert_eq!(seconds, [5, 7, 10, 14, 15, 20, 21, 25, 28, 30]);
        assert_eq!(
            faults,
            [
                LEADER, SOUTH, LEADER, NORTH, LEADER, LEADER, SOUTH, LEADER, NORTH, LEADER
            ]
        );
    }

    #[test]
    fn kills_with_the_same_interval_are_spread_over_it_also_while_a_database_recovers_slowly() {
        let database = kill(Role::Database(BankName::North));
        let killed = |seconds, recovering| -> (Vec<_>, Vec<_>) {
            killed([Some(15); 3], on(&[BankName::North]), seconds, recovering)
                .into_iter()
                .unzip()
        };
        let (seconds, faults) = killed(30, 0..0);
        assert_eq!(seconds, [5, 10, 15, 20, 25, 30]);
        assert_eq!(faults, [LEADER, SOUTH, database, LEADER, NORTH, database]);
        let (seconds, faults) = killed(45, 15..28);
        assert_eq!(seconds, [5, 10, 15, 20, 30, 35, 40, 45]);
        assert_eq!(
            faults,
            [LEADER, SOUTH, database, LEADER, database, LEADER, NORTH, database]
        );
    }
}
