//! Finds the first operation that a violation refers to, and the operations that may explain it.

use std::collections::BTreeSet;

use super::operation::Operation;
use crate::checker::{Findings, Violation};
use crate::history::Tx;

/// Maximum number of neighbours for each relation. Those closest in time to the invalid operation are kept.
const MAX_NEIGHBOURS: usize = 20;

/// The first invalid operation.
pub(super) struct FirstInvalid<'a> {
    pub(super) checker: &'a str,
    pub(super) violation: &'a Violation,
    pub(super) operation: Operation<'a>,
    /// The operation and its neighbours, in the order of their invocations.
    pub(super) neighbourhood: Vec<(Operation<'a>, Relation)>,
}

/// The relation of an operation to the invalid one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    Itself,
    /// It has the same transaction, or the violation names its transaction.
    SameTransaction,
    /// It uses one of the same cells.
    SameCell,
}

impl<'a> FirstInvalid<'a> {
    /// None if no violation refers to an operation.
    pub(super) fn find(operations: &[Operation<'a>], findings: &'a [Findings]) -> Option<Self> {
        let located = findings.iter().flat_map(|findings| {
            let violations = findings.violations.iter();
            violations
                .filter_map(|violation| Some((locate(operations, violation)?, &findings.checker, violation)))
        });
        let (operation, checker, violation) =
            located.min_by_key(|(operation, ..)| operation.invocation.index)?;
        Some(Self {
            checker,
            violation,
            operation,
            neighbourhood: neighbourhood(operations, operation, violation),
        })
    }
}

/// The operation that shows a violation. If the violation refers to no event, this is the last operation of
/// the first transaction that its text names.
fn locate<'a>(operations: &[Operation<'a>], violation: &Violation) -> Option<Operation<'a>> {
    let with_event = |index: u64| {
        let mut all = operations.iter();
        all.find(|operation| operation.invocation.index == index || operation.last_event().index == index)
    };
    let of_transaction = |tx: Tx| {
        operations
            .iter()
            .rfind(|operation| operation.transaction() == Some(tx))
    };
    let by_event = violation.event.and_then(with_event);
    by_event
        .or_else(|| Tx::all_in(&violation.what).find_map(of_transaction))
        .copied()
}

fn neighbourhood<'a>(
    operations: &[Operation<'a>],
    invalid: Operation<'a>,
    violation: &Violation,
) -> Vec<(Operation<'a>, Relation)> {
    let transactions: BTreeSet<Tx> = Tx::all_in(&violation.what).chain(invalid.transaction()).collect();
    let others = operations
        .iter()
        .filter(|other| other.invocation.index != invalid.invocation.index);
    let (same_transaction, mut same_cell): (Vec<Operation<'a>>, Vec<Operation<'a>>) =
        others.partition(|other| other.transaction().is_some_and(|tx| transactions.contains(&tx)));
    let mut cells = invalid.cells();
    if cells.is_empty() {
        // A query has no steps, so it inherits the cells of its transaction.
        cells = same_transaction.iter().flat_map(Operation::cells).collect();
    }
    same_cell.retain(|other| !other.cells().is_disjoint(&cells));

    let (from, until) = invalid.span_ns();
    let distance = |other: &Operation<'_>| {
        let (other_from, other_until) = other.span_ns();
        other_from
            .saturating_sub(until)
            .max(from.saturating_sub(other_until))
    };
    let mut found = vec![(invalid, Relation::Itself)];
    for (mut related, relation) in [
        (same_transaction, Relation::SameTransaction),
        (same_cell, Relation::SameCell),
    ] {
        related.sort_by_key(distance);
        found.extend(
            related
                .into_iter()
                .take(MAX_NEIGHBOURS)
                .map(|other| (other, relation)),
        );
    }
    found.sort_by_key(|(operation, _)| operation.invocation.index);
    found
}
