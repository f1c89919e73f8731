//! The rows of the matrix: rules for a resource manager, each tested separately.

use crate::crash_points::{Call, Point};
use crate::run::Run;
use crate::schedule::Schedule;
use crate::{Operations, Service};

/// The result of `Service::effects` with fresh data, and after one committed `operation`.
pub(crate) struct ExpectedEffects {
    pub(crate) before: String,
    pub(crate) after: String,
}

/// Tests a rule once. The error describes the violation.
type Test<S> = fn(&mut Run<S>, &ExpectedEffects) -> Result<(), String>;

pub(crate) struct Rule<S: Service> {
    pub(crate) name: &'static str,
    pub(crate) test: Test<S>,
    /// Whether a schedule is relevant to the rule.
    pub(crate) is_relevant: fn(Schedule) -> bool,
    /// Whether the service has the necessary operations.
    pub(crate) applies: fn(&Operations) -> bool,
    /// Number of consecutive failures that count as a violation. A busy machine may miss a rule's time limit
    /// several times.
    pub(crate) trials: u32,
}

impl<S: Service> Rule<S> {
    pub(crate) fn all() -> [Self; 13] {
        [
            Self::new("R3 holds of a Yes stay", holds_restored),
            Self::new("R3 a Yes can be committed", yes_can_be_committed),
            Self::new("R3 an abort leaves nothing", abort_leaves_nothing),
            Self::new("R3 an abort during prepare leaves nothing", |run, expected| {
                abort_during_call(run, expected, Call::Prepare)
            }),
            Self::new("R3 an abort during vote leaves nothing", |run, expected| {
                abort_during_call(run, expected, Call::Vote)
            }),
            Self::new("R4 a late Prepare is refused", late_prepare_refused),
            Self::new("R9 a commit happens once", commit_once),
            Self::new("R9 a commit that was acknowledged stays", commit_durable),
            Self {
                is_relevant: Schedule::has_no_crash,
                ..Self::new("isolation of what is prepared", isolation)
            },
            Self {
                is_relevant: |schedule| schedule == Schedule::Baseline,
                trials: 5,
                ..Self::new("commits do not wait for operations", commit_under_contention)
            },
            Self {
                is_relevant: Schedule::has_no_crash,
                ..Self::new("an abort of the unknown changes nothing", abort_of_unknown)
            },
            Self {
                applies: |operations| operations.refused.is_some(),
                ..Self::new("a No leaves nothing", no_leaves_nothing)
            },
            Self {
                applies: |operations| operations.read.is_some(),
                ..Self::new("a ReadOnly leaves nothing", read_leaves_nothing)
            },
        ]
    }

    fn new(name: &'static str, test: Test<S>) -> Self {
        Self {
            name,
            test,
            is_relevant: |_| true,
            applies: |_| true,
            trials: 1,
        }
    }
}

fn holds_restored<S: Service>(run: &mut Run<S>, _: &ExpectedEffects) -> Result<(), String> {
    prepare_operation(run)?;
    check_held(run, "`rival` must be refused while `operation` is prepared")?;
    run.abort(1)?;
    check_released(run, 3, "the abort")
}

fn yes_can_be_committed<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    prepare_operation(run)?;
    run.stop_crashes_after_answers();
    run.commit(1)?;
    // Checks only whether the commit has an effect. Other rules cover duplicates and durability.
    if run.effects()? == expected.before && run.has_committed() {
        check_effects(run, &expected.after, "the commit of a Yes")?;
    }
    Ok(())
}

fn abort_leaves_nothing<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    prepare_operation(run)?;
    run.abort(1)?;
    check_effects(run, &expected.before, "an abort")?;
    check_released(run, 2, "the abort")
}

fn abort_during_call<S: Service>(
    run: &mut Run<S>,
    expected: &ExpectedEffects,
    call: Call,
) -> Result<(), String> {
    run.abort_during_call(1, Point::Before(call))?;
    run.abort_during_call(2, Point::After(call))?;
    check_effects(run, &expected.before, "an abort during the call")?;
    check_released(run, 3, "the abort")
}

fn late_prepare_refused<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    run.abort(1)?;
    let refused = run.no(
        1,
        run.operations.operation.clone(),
        "a Prepare after its Abort must be refused",
    );
    // A crash may lose the tombstone, which is not synced.
    if run.crashes == 0 {
        refused?;
    } else {
        run.abort(1)?;
    }
    check_effects(run, &expected.before, "an abort that overtook its Prepare")?;
    check_released(run, 2, "a late Prepare")
}

fn commit_once<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    prepare_operation(run)?;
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
    prepare_operation(run)?;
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
    prepare_operation(run)?;
    check_effects(run, &expected.before, "a Prepare without a decision")?;
    check_held(run, "`rival` must be refused while `operation` is prepared")?;
    run.abort(1)
}

fn commit_under_contention<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    prepare_operation(run)?;
    run.commit_contended(1)?;
    check_effects(run, &expected.after, "a commit and the aborts of its rivals")
}

fn abort_of_unknown<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    prepare_operation(run)?;
    run.abort(8)?;
    run.abort_unknown(9)?;
    check_effects(run, &expected.before, "aborts of unknown transactions")?;
    check_held(
        run,
        "`rival` must still be refused after aborts of unknown transactions",
    )?;
    run.abort(1)
}

fn no_leaves_nothing<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let refused = run.operations.refused.clone().unwrap_or_default();
    run.no(1, refused, "an operation that is always refused")?;
    check_effects(run, &expected.before, "a No")?;
    run.yes(2, run.operations.operation.clone(), "after a No")?;
    run.abort(2)
}

fn read_leaves_nothing<S: Service>(run: &mut Run<S>, expected: &ExpectedEffects) -> Result<(), String> {
    let vote = run.prepare(1, run.operations.read.clone().unwrap_or_default())?;
    if vote != unanimo_core::Vote::ReadOnly {
        return Err(format!("a read-only operation voted {vote}"));
    }
    check_effects(run, &expected.before, "reading")?;
    run.yes(2, run.operations.operation.clone(), "after reading")?;
    run.abort(2)
}

/// Prepares `operation` as transaction 1.
pub(crate) fn prepare_operation<S: Service>(run: &mut Run<S>) -> Result<(), String> {
    run.yes(1, run.operations.operation.clone(), "with fresh data")
}

/// Checks that `rival` is refused, as transaction 2.
fn check_held<S: Service>(run: &mut Run<S>, expectation: &str) -> Result<(), String> {
    run.no(2, run.operations.rival.clone(), expectation)
}

/// Checks that `rival` can be prepared, and aborts it.
fn check_released<S: Service>(run: &mut Run<S>, number: u8, after: &str) -> Result<(), String> {
    let expectation = format!("`rival` must succeed after {after}");
    run.yes(number, run.operations.rival.clone(), &expectation)?;
    run.abort(number)
}

fn check_effects<S: Service>(run: &mut Run<S>, expected: &str, after: &str) -> Result<(), String> {
    let effects = run.effects()?;
    if effects == expected {
        Ok(())
    } else {
        Err(format!("after {after}: {effects:?} instead of {expected:?}"))
    }
}
