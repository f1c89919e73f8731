//! Tests every rule under every schedule.

use crate::Service;
use crate::matrix::{Cell, Matrix, Row};
use crate::rule::{ExpectedEffects, Rule, prepare_operation};
use crate::run::Run;
use crate::schedule::Schedule;

/// A way to cut the power at a write.
type PowerCut<S> = fn(&mut Run<S>, u64);

/// Tests a service. Blocks for some seconds, or much longer if calls time out. Must not be called from async
/// code.
///
/// `fresh` creates the service with fresh data, deterministically; it is called once for each run.
///
/// # Panics
///
/// If the service cannot commit its `operation` even without a fault, because the rules compare their results
/// with the effects of that commit.
pub fn test<S: Service>(fresh: impl Fn() -> S) -> Matrix {
    let expected = match measure_effects(&fresh) {
        Ok(expected) => expected,
        Err(why) => panic!("the operation cannot be committed even without a fault: {why}"),
    };
    let row = |rule: &Rule<S>| {
        let baseline = BaselineRun::new(&fresh, rule, &expected);
        Row {
            rule: rule.name,
            cells: Schedule::ALL
                .into_iter()
                .map(|(schedule, _)| evaluate_cell(&fresh, rule, schedule, &expected, &baseline))
                .collect(),
        }
    };
    Matrix {
        schedules: Schedule::ALL.map(|(_, name)| name).into(),
        rows: Rule::all().iter().map(row).collect(),
    }
}

fn measure_effects<S: Service>(fresh: &impl Fn() -> S) -> Result<ExpectedEffects, String> {
    let mut run = Run::new(fresh(), Schedule::Baseline, 0);
    let before = run.effects()?;
    prepare_operation(&mut run)?;
    run.commit(1)?;
    let after = run.effects()?;
    if before == after {
        return Err(format!("its commit leaves {before:?} unchanged"));
    }
    Ok(ExpectedEffects { before, after })
}

/// The run of a rule without crashes or duplicate messages.
struct BaselineRun {
    cell: Cell,
    /// The participant's number of writes, and the service's.
    writes: (u64, u64),
}

impl BaselineRun {
    fn new<S: Service>(fresh: &impl Fn() -> S, rule: &Rule<S>, expected: &ExpectedEffects) -> Self {
        let trial = || {
            let mut run = Run::new(fresh(), Schedule::Baseline, 0);
            let cell = test_rule(&mut run, rule, expected);
            let writes = run.writes();
            Self { cell, writes }
        };
        let mut baseline = trial();
        for _ in 1..rule.trials {
            if !matches!(baseline.cell, Cell::Failed(_)) {
                break;
            }
            baseline = trial();
        }
        baseline
    }
}

fn evaluate_cell<S: Service>(
    fresh: &impl Fn() -> S,
    rule: &Rule<S>,
    schedule: Schedule,
    expected: &ExpectedEffects,
    baseline: &BaselineRun,
) -> Cell {
    if !(rule.is_relevant)(schedule) {
        return Cell::NotApplicable;
    }
    let cut_at_each = |writes: u64, cuts: &[PowerCut<S>]| match &baseline.cell {
        Cell::Passed if writes > 0 => test_at_every_write(fresh, rule, schedule, expected, writes, cuts),
        Cell::Passed | Cell::NotApplicable => Cell::NotApplicable,
        // The baseline column already reports the result without a crash.
        Cell::Failed(_) | Cell::NotReached => Cell::NotReached,
    };
    match schedule {
        Schedule::Baseline => baseline.cell.clone(),
        Schedule::JournalWrites => {
            let cuts: [PowerCut<S>; 1] = [Run::power_off_at_journal_write];
            cut_at_each(baseline.writes.0, &cuts)
        }
        Schedule::TableWrites => {
            let cuts: [PowerCut<S>; 2] = [
                Run::power_off_at_table_write,
                Run::power_off_at_table_write_keeping_all,
            ];
            cut_at_each(baseline.writes.1, &cuts)
        }
        Schedule::Duplicates | Schedule::LateDuplicates | Schedule::AfterAnswers | Schedule::At(_) => {
            test_rule(&mut Run::new(fresh(), schedule, 0), rule, expected)
        }
    }
}

fn test_rule<S: Service>(run: &mut Run<S>, rule: &Rule<S>, expected: &ExpectedEffects) -> Cell {
    if !(rule.applies)(&run.operations) {
        return Cell::NotApplicable;
    }
    match (rule.test)(run, expected).and_then(|()| run.finish()) {
        Err(why) => Cell::Failed(why),
        Ok(()) if run.was_reached() => Cell::Passed,
        Ok(()) => Cell::NotReached,
    }
}

/// Repeats the baseline run once for each of its writes and each way of cutting the power there.
fn test_at_every_write<S: Service>(
    fresh: &impl Fn() -> S,
    rule: &Rule<S>,
    schedule: Schedule,
    expected: &ExpectedEffects,
    writes: u64,
    cuts: &[PowerCut<S>],
) -> Cell {
    let mut reached = false;
    for (write, cut) in (0..writes).flat_map(|write| cuts.iter().map(move |cut| (write, cut))) {
        let mut run = Run::new(fresh(), schedule, write);
        cut(&mut run, write);
        match test_rule(&mut run, rule, expected) {
            Cell::Failed(why) => return Cell::Failed(format!("at one of the writes: {why}")),
            Cell::Passed => reached = true,
            Cell::NotReached | Cell::NotApplicable => {}
        }
    }
    if reached { Cell::Passed } else { Cell::NotReached }
}
