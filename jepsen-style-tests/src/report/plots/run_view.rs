//! A run, prepared for plots.

use super::plot::{Axis, Plot, Size};
use super::shapes::OUTCOMES;
use crate::checker::Case;
use crate::history::{Event, Kind};
use crate::report::words::{self, number};

/// The input of all plots: a run with its operations and its end time.
pub(in crate::report) struct RunView<'a> {
    pub(in crate::report) case: Case<'a>,
    pub(in crate::report) operations: Vec<(&'a Event, Option<&'a Event>)>,
    /// The end of the last operation or fault.
    pub(in crate::report) end_ns: u64,
}

impl<'a> RunView<'a> {
    pub(in crate::report) fn new(case: Case<'a>) -> Self {
        let events = case.history.events.iter().map(|event| event.time_ns);
        let faults = case.faults.iter().map(|fault| fault.ended_ns);
        Self {
            case,
            operations: case.history.operations(),
            end_ns: events.chain(faults).max().unwrap_or_default(),
        }
    }

    pub(in crate::report) fn plot(
        &self,
        size: Size,
        title: &'static str,
        height: f64,
        axis: Axis,
    ) -> Plot<'a> {
        Plot::new(size, title, (0, self.end_ns), self.case.faults, height, axis)
    }

    /// The number of operations with this result.
    pub(in crate::report) fn count_with(&self, kind: Kind) -> u64 {
        let matching = self
            .operations
            .iter()
            .filter(|(_, completion)| words::outcome_kind(*completion) == kind);
        matching.count() as u64
    }

    pub(in crate::report) fn explain_outcomes(&self, plot: &mut Plot<'_>) {
        for (kind, class, text) in OUTCOMES {
            plot.explain(class, format!("{text} ({})", number(self.count_with(kind))));
        }
    }
}
