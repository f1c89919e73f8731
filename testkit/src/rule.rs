//! The rows of the matrix: rules for a resource manager, each tested separately.

use crate::Service;
use crate::crash_points::{Call, Point};
use crate::run::Run;
use crate::schedule::Schedule;

/// The result of `Service::effects` with fresh data, and after one committed `operation`.
pub(crate) struct ExpectedEffects {
    pub(crate) before: String,
    pub(crate) after: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    HoldsRestored,
    YesCanBeCommitted,
    AbortLeavesNothing,
    AbortWhilePreparing,
    AbortWhileVoting,
    LatePrepareRefused,
    CommitOnce,
    CommitDurable,
    Isolation,
    CommitUnderContention,
    AbortOfUnknown,
    NoLeavesNothing,
    ReadLeavesNothing,
}

impl Rule {
    pub(crate) const ALL: [Self; 13] = [
        Self::HoldsRestored,
        Self::YesCanBeCommitted,
        Self::AbortLeavesNothing,
        Self::AbortWhilePreparing,
        Self::AbortWhileVoting,
        Self::LatePrepareRefused,
        Self::CommitOnce,
        Self::CommitDurable,
        Self::Isolation,
        Self::CommitUnderContention,
        Self::AbortOfUnknown,
        Self::NoLeavesNothing,
        Self::ReadLeavesNothing,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::HoldsRestored => "R3 holds of a Yes stay",
            Self::YesCanBeCommitted => "R3 a Yes can be committed",
            Self::AbortLeavesNothing => "R3 an abort leaves nothing",
            Self::AbortWhilePreparing => "R3 an abort during prepare leaves nothing",
            Self::AbortWhileVoting => "R3 an abort during vote leaves nothing",
            Self::LatePrepareRefused => "R4 a late Prepare is refused",
            Self::CommitOnce => "R9 a commit happens once",
            Self::CommitDurable => "R9 a commit that was acknowledged stays",
            Self::Isolation => "isolation of what is prepared",
            Self::CommitUnderContention => "commits do not wait for operations",
            Self::AbortOfUnknown => "an abort of the unknown changes nothing",
            Self::NoLeavesNothing => "a No leaves nothing",
            Self::ReadLeavesNothing => "a ReadOnly leaves nothing",
        }
    }

    /// Whether the schedule is relevant to the rule.
    pub(crate) const fn is_relevant(self, schedule: Schedule) -> bool {
        match self {
            Self::Isolation | Self::AbortOfUnknown => schedule.has_no_crash(),
            Self::CommitUnderContention => matches!(schedule, Schedule::Baseline),
            _ => true,
        }
    }

    /// Number of consecutive failures that count as a violation. A busy machine may miss a rule's time limit
    /// several times.
    pub(crate) const fn trials(self) -> u32 {
        match self {
            Self::CommitUnderContention => 5,
            _ => 1,
        }
    }

    /// Whether the service has the necessary operations.
    pub(crate) fn applies<S: Service>(self, run: &Run<S>) -> bool {
        match self {
            Self::NoLeavesNothing => run.operations.refused.is_some(),
            Self::ReadLeavesNothing => run.operations.read.is_some(),
            _ => true,
        }
    }

    /// Tests the rule once. The error describes the violation.
    pub(crate) fn test<S: Service>(self, run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
        match self {
            Self::HoldsRestored => holds_restored(run),
            Self::YesCanBeCommitted => yes_can_be_committed(run, expected),
            Self::AbortLeavesNothing => abort_leaves_nothing(run, expected),
            Self::AbortWhilePreparing => abort_during_call(run, expected, Call::Prepare),
            Self::AbortWhileVoting => abort_during_call(run, expected, Call::Vote),
            Self::LatePrepareRefused => late_prepare_refused(run, expected),
            Self::CommitOnce => commit_once(run, expected),
            Self::CommitDurable => commit_durable(run, expected),
            Self::Isolation => isolation(run, expected),
            Self::CommitUnderContention => commit_under_contention(run, expected),
            Self::AbortOfUnknown => abort_of_unknown(run, expected),
            Self::NoLeavesNothing => no_leaves_nothing(run, expected),
            Self::ReadLeavesNothing => read_leaves_nothing(run, expected),
        }?;
        run.finish()
    }
}

fn holds_restored<S: Service>(run: &mut Run<S>) -> Result<(), String> {
    let (operation, rival) = (run.operations.operation.clone(), run.operations.rival.clone());
    run.yes(1, &operation, "with fresh data")?;
    run.no(2, &rival, "`rival` must be refused while `operation` is prepared")?;
    run.abort(1)?;
    run.yes(3, &rival, "`rival` must succeed after the abort")?;
    run.abort(3)
}

fn yes_can_be_committed<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let operation = run.operations.operation.clone();
    run.yes(1, &operation, "with fresh data")?;
    run.stop_crashes_after_answers();
    run.commit(1)?;
    // Checks only whether the commit has an effect. Other rules cover duplicates and durability.
    if run.effects()? == expected.before && run.has_committed() {
        check_effects(run, &expected.after, "the commit of a Yes")?;
    }
    Ok(())
}

fn abort_leaves_nothing<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let (operation, rival) = (run.operations.operation.clone(), run.operations.rival.clone());
    run.yes(1, &operation, "with fresh data")?;
    run.abort(1)?;
    check_effects(run, &expected.before, "an abort")?;
    run.yes(2, &rival, "`rival` must succeed after the abort")?;
    run.abort(2)
}

fn abort_during_call<S: Service>(
    run: &mut Run<S>,
    expected: &ExpectedEffects,
    call: Call,
) -> Result<(), String> {
    let (operation, rival) = (run.operations.operation.clone(), run.operations.rival.clone());
    run.abort_during_call(1, &operation, Point::Before(call))?;
    run.abort_during_call(2, &operation, Point::After(call))?;
    check_effects(run, &expected.before, "an abort during the call")?;
    run.yes(3, &rival, "`rival` must succeed after the abort")?;
    run.abort(3)
}

fn late_prepare_refused<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let (operation, rival) = (run.operations.operation.clone(), run.operations.rival.clone());
    run.abort(1)?;
    let crashes = run.crashes;
    let refused = run.no(1, &operation, "a Prepare after its Abort must be refused");
    // A crash may lose the tombstone, which is not synced.
    if run.crashes == crashes && crashes == 0 {
        refused?;
    } else {
        run.abort(1)?;
    }
    check_effects(run, &expected.before, "an abort that overtook its Prepare")?;
    run.yes(2, &rival, "`rival` must succeed after a late Prepare")?;
    run.abort(2)
}

fn commit_once<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let operation = run.operations.operation.clone();
    run.yes(1, &operation, "with fresh data")?;
    for _ in 0..2 {
        run.commit(1)?;
        let effects = run.effects()?;
        // Another rule checks whether the commit has an effect at all.
        if effects != expected.after && effects != expected.before {
            return Err(format!("{effects:?} instead of {:?}", expected.after));
        }
    }
    Ok(())
}

fn commit_durable<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let operation = run.operations.operation.clone();
    run.yes(1, &operation, "with fresh data")?;
    run.stop_crashes_after_answers();
    run.commit(1)?;
    let acknowledged = run.effects()?;
    // Detects a commit that the service has lost in a crash after the participant recorded it; the
    // participant does not retry a recorded commit.
    if acknowledged == expected.before && !run.has_committed() {
        check_effects(run, &expected.after, "a crash that followed the commit")?;
    }
    // Other rules check that a commit takes effect exactly once.
    run.crash();
    check_effects(run, &acknowledged, "a crash after the acknowledgement")
}

fn isolation<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let (operation, rival) = (run.operations.operation.clone(), run.operations.rival.clone());
    run.yes(1, &operation, "with fresh data")?;
    check_effects(run, &expected.before, "a Prepare without a decision")?;
    run.no(2, &rival, "`rival` must be refused while `operation` is prepared")?;
    run.abort(1)
}

fn commit_under_contention<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let (operation, rival) = (run.operations.operation.clone(), run.operations.rival.clone());
    run.yes(1, &operation, "with fresh data")?;
    run.commit_contended(1, &rival)?;
    check_effects(run, &expected.after, "a commit and the aborts of its rivals")
}

fn abort_of_unknown<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let (operation, rival) = (run.operations.operation.clone(), run.operations.rival.clone());
    run.yes(1, &operation, "with fresh data")?;
    run.abort(8)?;
    run.abort_unknown(9)?;
    check_effects(run, &expected.before, "aborts of unknown transactions")?;
    run.no(
        2,
        &rival,
        "`rival` must still be refused after aborts of unknown transactions",
    )?;
    run.abort(1)
}

fn no_leaves_nothing<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let operation = run.operations.operation.clone();
    let refused = run.operations.refused.clone().unwrap_or_default();
    run.no(1, &refused, "an operation that is always refused")?;
    check_effects(run, &expected.before, "a No")?;
    run.yes(2, &operation, "after a No")?;
    run.abort(2)
}

fn read_leaves_nothing<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let operation = run.operations.operation.clone();
    let read = run.operations.read.clone().unwrap_or_default();
    let vote = run.prepare(1, &read)?;
    if vote != unanimo_core::Vote::ReadOnly {
        return Err(format!("a read-only operation voted {vote}"));
    }
    check_effects(run, &expected.before, "reading")?;
    run.yes(2, &operation, "after reading")?;
    run.abort(2)
}

fn check_effects<S: Service>(run: &mut Run<S>, expected: &str, after: &str) -> Result<(), String> {
    let effects = run.effects()?;
    if effects == expected {
        Ok(())
    } else {
        Err(format!("after {after}: {effects:?} instead of {expected:?}"))
    }
}
