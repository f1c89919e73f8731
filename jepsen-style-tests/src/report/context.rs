//! The first bad operation and the operations related to it.

use std::collections::BTreeSet;

use super::markup::Markup;
use super::plots::plot::{Axis, Plot, Size};
use super::plots::shapes::{OUTCOMES, Shapes};
use super::plots::{Drawing, RunView};
use super::words;
use crate::checker::{Findings, Violation};
use crate::history::{Event, Tx};
use crate::nemesis::InjectedFault;

/// The first bad operation.
pub(super) struct Context<'a> {
    pub(super) checker: &'a str,
    pub(super) violation: &'a Violation,
    /// The bad operation and related operations, in the order of their invocations.
    pub(super) around: Vec<RelatedOperation<'a>>,
}

pub(super) struct RelatedOperation<'a> {
    pub(super) invocation: &'a Event,
    pub(super) completion: Option<&'a Event>,
    pub(super) relation: Relation,
}

/// The relation of an operation to the bad operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    /// The bad operation itself.
    Bad,
    /// It has the same transaction, or the violation names its transaction.
    SameTransaction,
    /// It uses the same cells.
    SharedCells(Vec<String>),
}

/// The name of the plot's file.
pub(super) const NAME: &str = "first-bad";
/// Maximum number of operations shown for `Relation::SharedCells`.
const MAX_SHARING: usize = 20;
/// Maximum number of operations shown for `Relation::SameTransaction`.
const MAX_NAMED: usize = 20;

/// The first operation that a violation refers to, if any.
pub(super) fn first_bad<'a>(view: &RunView<'a>, findings: &'a [Findings]) -> Option<Context<'a>> {
    let located = findings.iter().flat_map(|findings| {
        let located = findings.violations.iter().filter_map(|violation| {
            let bad = locate(view, violation)?;
            Some((bad, findings.checker.as_str(), violation))
        });
        located.collect::<Vec<_>>()
    });
    let (bad, checker, violation) = located.min_by_key(|(bad, ..)| *bad)?;
    Some(Context {
        checker,
        violation,
        around: around(view, bad, violation),
    })
}

/// The index of the operation that shows a violation. If the violation refers to no event, this is the last
/// operation of the first transaction that its text names.
fn locate(view: &RunView<'_>, violation: &Violation) -> Option<usize> {
    let at = |index: u64| {
        let has_index = |event: &Event| event.index == index;
        let mut operations = view.operations.iter();
        operations
            .position(|(invocation, completion)| has_index(invocation) || completion.is_some_and(has_index))
    };
    let of = |tx: Tx| {
        view.operations
            .iter()
            .rposition(|operation| transaction(operation) == Some(tx))
    };
    let by_event = violation.event.and_then(at);
    by_event.or_else(|| named(&violation.what).into_iter().find_map(of))
}

fn transaction((invocation, completion): &(&Event, Option<&Event>)) -> Option<Tx> {
    let completed = completion.and_then(|completion| completion.call.transaction());
    completed.or_else(|| invocation.call.transaction())
}

/// The transaction ids that a text mentions, in order.
fn named(text: &str) -> Vec<Tx> {
    text.split(|character: char| !character.is_ascii_hexdigit() && character != '-')
        .filter_map(|word| Tx::try_from(word.trim_matches('-').to_owned()).ok())
        .collect()
}

fn cells((invocation, _): &(&Event, Option<&Event>)) -> BTreeSet<String> {
    invocation.call.steps().iter().map(words::cell).collect()
}

fn around<'a>(view: &RunView<'a>, bad: usize, violation: &Violation) -> Vec<RelatedOperation<'a>> {
    let operations = &view.operations;
    let mut txs: BTreeSet<Tx> = named(&violation.what).into_iter().collect();
    txs.extend(transaction(&operations[bad]));
    let is_named = |operation| transaction(operation).is_some_and(|tx| txs.contains(&tx));
    let mut own_cells = cells(&operations[bad]);
    if own_cells.is_empty() {
        // A query has no steps, so it inherits the cells of its transaction.
        let own = operations.iter().filter(|operation| is_named(operation));
        own_cells = own.flat_map(cells).collect();
    }
    let bad_span = span(view, &operations[bad]);
    let mut found: Vec<(u64, usize, Relation)> = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        let shared: Vec<String> = cells(operation).intersection(&own_cells).cloned().collect();
        let relation = match () {
            () if index == bad => Relation::Bad,
            () if is_named(operation) => Relation::SameTransaction,
            () if !shared.is_empty() => Relation::SharedCells(shared),
            () => continue,
        };
        let (from, until) = span(view, operation);
        let distance = from.saturating_sub(bad_span.1) + bad_span.0.saturating_sub(until);
        found.push((distance, index, relation));
    }
    // For each relation, keeps the operations closest in time to the bad one.
    found.sort_by_key(|(distance, index, _)| (*distance, *index));
    let (mut sharing, mut named) = (0, 0);
    found.retain(|(_, _, relation)| match relation {
        Relation::Bad => true,
        Relation::SameTransaction => {
            named += 1;
            named <= MAX_NAMED
        }
        Relation::SharedCells(_) => {
            sharing += 1;
            sharing <= MAX_SHARING
        }
    });
    found.sort_by_key(|(_, index, _)| *index);
    let related = found.into_iter().map(|(_, index, relation)| {
        let (invocation, completion) = operations[index];
        RelatedOperation {
            invocation,
            completion,
            relation,
        }
    });
    related.collect()
}

fn span(view: &RunView<'_>, (invocation, completion): &(&Event, Option<&Event>)) -> (u64, u64) {
    (
        invocation.time_ns,
        completion.map_or(view.end_ns, |completion| completion.time_ns),
    )
}

impl Context<'_> {
    /// Draws these operations, one per row, with the faults.
    pub(super) fn drawing(&self, view: &RunView<'_>) -> Drawing {
        Drawing {
            name: NAME,
            caption: "The bad operation and related ones, in the order of their invocations. \
                      The numbers are those of the table."
                .to_owned(),
            wide: self.draw(view, Size::Wide),
            narrow: self.draw(view, Size::Narrow),
        }
    }

    fn draw(&self, view: &RunView<'_>, size: Size) -> Markup {
        let spans: Vec<(u64, u64)> = self
            .around
            .iter()
            .map(|related| span(view, &(related.invocation, related.completion)))
            .collect();
        let from = spans.iter().map(|span| span.0).min().unwrap_or_default();
        let until = spans.iter().map(|span| span.1).max().unwrap_or(view.end_ns);
        let margin = (until - from) / 20;
        let shown = (from.saturating_sub(margin), until.saturating_add(margin));
        let row = 16.0;
        let height = self.around.len() as f64 * row;
        let title = "Around the first bad operation";
        let mut plot = Plot::new(size, title, shown, view.case.faults, height, Axis::none());
        for (_, class, text) in OUTCOMES {
            plot.explain(class, text);
        }
        plot.explain("bad", "bad operation");
        for (index, related) in self.around.iter().enumerate() {
            let y = plot.top() + (index as f64 + 0.5) * row;
            plot.name_row(y + 4.0, &(index + 1).to_string());
            let (from, until) = spans[index];
            let outcome = words::outcome_kind(related.completion);
            let class = OUTCOMES
                .iter()
                .find(|(kind, ..)| *kind == outcome)
                .map_or("info", |(_, class, _)| class);
            let mut drawn = Markup::default();
            drawn.open(
                "g",
                &[(
                    "class",
                    &if related.relation == Relation::Bad {
                        "bars halo"
                    } else {
                        "bars"
                    },
                )],
            );
            let mut bar = Shapes::new(class);
            let left = plot.x(from);
            bar.bar(left, plot.x(until).max(left + 1.5), y);
            bar.draw(&mut drawn);
            drawn.close("g");
            plot.draw().add(&drawn);
        }
        plot.finish()
    }
}

impl Context<'_> {
    /// The faults during the bad operation, or the last one before it.
    pub(super) fn describe_faults(&self, view: &RunView<'_>) -> Option<String> {
        let bad = self
            .around
            .iter()
            .find(|related| related.relation == Relation::Bad)?;
        let (from, until) = span(view, &(bad.invocation, bad.completion));
        let named = |(index, fault): (usize, &InjectedFault)| format!("{} {}", index + 1, fault.fault);
        let faults = || view.case.faults.iter().enumerate();
        let overlapping = faults().filter(|(_, fault)| fault.begun_ns <= until && fault.ended_ns >= from);
        let overlapping: Vec<String> = overlapping.map(named).collect();
        if !overlapping.is_empty() {
            return Some(format!("The operation ran during: {}.", overlapping.join(", ")));
        }
        let before = faults().filter(|(_, fault)| fault.ended_ns < from);
        let last = before.max_by_key(|(_, fault)| fault.ended_ns)?;
        let after = words::millis((from - last.1.ended_ns) / words::MS);
        Some(format!(
            "The operation was invoked {after} after the end of {}.",
            named(last)
        ))
    }
}

impl Relation {
    pub(super) fn text(&self) -> String {
        match self {
            Self::Bad => "bad operation".to_owned(),
            Self::SameTransaction => "same transaction".to_owned(),
            Self::SharedCells(cells) if cells.len() > 4 => format!("{} cells in common", cells.len()),
            Self::SharedCells(cells) => cells.join(", "),
        }
    }
}
