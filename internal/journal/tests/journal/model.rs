//! Model-based test: compares a journal with a vector during random appends, crashes and faults.

use crate::driver::Driver;
use crate::driver::oracle::Oracle;
use proptest::prelude::*;
use unanimo_journal::{Options, SimulatedDisk, Step, UnsyncedLoss};

#[derive(Clone, Debug)]
enum Action {
    Append {
        size: usize,
        fill: u8,
    },
    AppendLazily {
        size: usize,
        fill: u8,
    },
    /// Keeps the positions up to `part`/255 of all appended records.
    TruncateAfter {
        part: u8,
        size: usize,
    },
    ReleaseBefore {
        part: u8,
    },
    Step,
    Settle,
    Close,
    Kill,
    Crash {
        seed: u64,
    },
    FailSync {
        nth: u64,
        lose: bool,
    },
    FailWrite {
        nth: u64,
    },
}

fn action() -> impl Strategy<Value = Action> {
    let size = prop_oneof![4 => 0..80_usize, 1 => 0..1500_usize, 1 => 900..2000_usize];
    prop_oneof![
        12 => (size.clone(), any::<u8>()).prop_map(|(size, fill)| Action::Append { size, fill }),
        4 => (size.clone(), any::<u8>()).prop_map(|(size, fill)| Action::AppendLazily { size, fill }),
        2 => (any::<u8>(), size).prop_map(|(part, size)| Action::TruncateAfter { part, size }),
        2 => (128..=255_u8).prop_map(|part| Action::ReleaseBefore { part }),
        10 => Just(Action::Step),
        2 => Just(Action::Settle),
        1 => Just(Action::Close),
        1 => Just(Action::Kill),
        2 => any::<u64>().prop_map(|seed| Action::Crash { seed }),
        1 => (1..4_u64, any::<bool>()).prop_map(|(nth, lose)| Action::FailSync { nth, lose }),
        1 => (1..6_u64).prop_map(|nth| Action::FailWrite { nth }),
    ]
}

fn options() -> impl Strategy<Value = Options> {
    (
        prop_oneof![Just(0_usize), Just(400), Just(100_000)],
        prop_oneof![Just(4096_u64), Just(6000)],
        any::<bool>(),
    )
        .prop_map(|(max_group_bytes, segment_bytes, reads_back)| Options {
            max_group_bytes,
            segment_bytes,
            reads_back,
            ..crate::driver::small()
        })
}

struct Run {
    disk: SimulatedDisk,
    options: Options,
    driver: Driver,
    oracle: Oracle,
}

impl Run {
    fn new(options: Options) -> Run {
        let disk = SimulatedDisk::new();
        let driver = Driver::open_with(&disk, options.clone());
        Run {
            disk,
            options,
            driver,
            oracle: Oracle::default(),
        }
    }

    fn act(&mut self, action: &Action) {
        let Run { driver, oracle, .. } = self;
        let mut end = Step::Idle;
        match *action {
            Action::Append { size, fill } => oracle.append(driver, vec![fill; size]),
            Action::AppendLazily { size, fill } => oracle.append_lazily(driver, vec![fill; size]),
            Action::TruncateAfter { part, size } => {
                oracle.truncate_after(driver, oracle.position_at_fraction(part), vec![part; size]);
            }
            Action::ReleaseBefore { part } => {
                oracle.release_before(driver, oracle.position_at_fraction(part));
            }
            Action::Step => end = driver.writer.step(),
            Action::Settle => end = driver.settle(),
            Action::Close => {
                driver.journal.close();
                // An injected fault may make the close fail. Recovery then handles that failure.
                driver.settle();
                oracle.observe(driver);
                self.disk.power_on();
                self.reopen("closed");
            }
            Action::Kill => {
                self.disk.power_on();
                self.reopen("killed");
            }
            Action::Crash { seed } => {
                self.disk.crash(seed);
                self.reopen("crashed");
            }
            Action::FailSync { nth, lose } => {
                self.disk.fail_nth_sync(
                    nth,
                    if lose {
                        UnsyncedLoss::Data
                    } else {
                        UnsyncedLoss::Nothing
                    },
                );
            }
            Action::FailWrite { nth } => self.disk.fail_nth_write(nth, SimulatedDisk::EIO),
        }
        self.oracle.observe(&self.driver);
        if end == Step::Failed {
            self.disk.power_on();
            self.reopen("failed");
        }
    }

    fn reopen(&mut self, context: &str) {
        self.driver = Driver::open_with(&self.disk, self.options.clone());
        self.oracle.check(&self.driver, context);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_journal_matches_its_model(options in options(), actions in prop::collection::vec(action(), 1..120)) {
        let mut run = Run::new(options);
        for action in &actions {
            run.act(action);
        }
        run.oracle.check_reads(&run.driver, "after the last action");
        run.disk.crash(7);
        run.reopen("after the final crash");
        run.driver.settle();
        run.disk.crash_losing_everything();
        run.reopen("after losing all unsynced data");
    }
}
