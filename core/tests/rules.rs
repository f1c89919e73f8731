//! The rules under random faults: leaders crash, two nodes act as leader at the same time, participants crash
//! at any step, messages are lost, duplicated and reordered, ids are reused. Every invariant is checked after
//! every step; then the faults stop, and all transactions must end.
//!
//! A failure prints a script, which can be kept in `transcripts/`. `UNANIMO_SEED` selects other runs.

#![allow(clippy::unwrap_used)]

mod coverage;
mod driver;
mod invariants;
mod schedule;
mod selected_mutant;
mod world;

use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};

use coverage::{Case, Coverage};
use schedule::{Schedule, schedules};

/// The number of runs. They take a few seconds with the debug profile.
const RUNS: u32 = 2000;

const SEED: u64 = 1;

/// The cases that must happen in some run.
const REQUIRED: &[Case] = &[
    Case::AbortByDeadline,
    Case::AbortByNo,
    Case::AbortByRequest,
    Case::AbortWhilePromising,
    Case::AbortWhileWorking,
    Case::Adopted,
    Case::AdoptedAndAborted,
    Case::AdoptedAndCommitted,
    Case::Commit,
    Case::CommitRepeatedByResource,
    Case::CrashBeforeCommittedRecord,
    Case::CrashInDoubt,
    Case::CrashKeptUnsyncedRecord,
    Case::CrashLostPromise,
    Case::CrashWhileRecovering,
    Case::DecisionLost,
    Case::HoldsRestored,
    Case::InquiryAnsweredAbort,
    Case::InquiryAnsweredCommit,
    Case::Joined,
    Case::JoinExtended,
    Case::JoinInterrupted,
    Case::JoinLostInCrash,
    Case::JoinMetTombstone,
    Case::JoinPromised,
    Case::JoinRefusedByVote,
    Case::JoinReleased,
    Case::JoinWithoutChanges,
    Case::Mismatch,
    Case::NodeCrashWhileDeciding,
    Case::NodeCrashWhilePreparing,
    Case::PrepareInDoubt,
    Case::PrepareMetTombstone,
    Case::PrepareWhilePreparing,
    Case::ProposalLost,
    Case::ReadOnlyVote,
    Case::TwoLeaders,
];

fn seed() -> u64 {
    std::env::var("UNANIMO_SEED")
        .ok()
        .map_or(SEED, |text| text.parse().unwrap())
}

fn runner(seed: u64) -> TestRunner {
    let config = Config {
        cases: RUNS,
        failure_persistence: None,
        max_shrink_iters: 20_000,
        ..Config::default()
    };
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &bytes))
}

#[test]
fn the_rules_hold_in_random_schedules() {
    let seed = seed();
    let coverage = Coverage::default();
    let execute = |schedule: Schedule| {
        let result = schedule.execute(&coverage);
        result.map_err(|broken| TestCaseError::fail(broken.what))
    };
    match runner(seed).run(&schedules(), execute) {
        Ok(()) => {}
        Err(TestError::Fail(_, smallest)) => panic!("{}", failure_report(seed, &smallest)),
        Err(TestError::Abort(why)) => panic!("seed {seed}: {why}"),
    }
    let missing = coverage.missing(REQUIRED);
    assert!(
        missing.is_empty(),
        "seed {seed}: not covered by any run: {missing:?}"
    );
}

/// The minimal failing run as a script and as events.
fn failure_report(seed: u64, smallest: &Schedule) -> String {
    match smallest.execute(&Coverage::default()) {
        Err(broken) => format!(
            "seed {seed}: {}\n\n{}\n---\n{}",
            broken.what,
            broken.script.join("\n"),
            broken.events.join("\n")
        ),
        Ok(()) => format!("seed {seed}: the failure does not reproduce, so the world is not deterministic"),
    }
}
