//! The sections of `report.txt`, each as its lines. Times are seconds since the start of the history.

use super::first_invalid::{FirstInvalid, Relation};
use super::format::{MS, seconds, verdict};
use super::log_excerpt::LogExcerpt;
use super::operation::{Operation, count_outcomes};
use crate::checker::{self, Findings};
use crate::history::{Call, Kind};
use crate::nemesis::InjectedFault;

/// Maximum number of steps shown for a neighbour, because an audit reads dozens of cells.
const MAX_STEPS: usize = 8;

pub(super) fn first_invalid(invalid: &FirstInvalid<'_>, faults: &[InjectedFault]) -> Vec<String> {
    let (checker, violation) = (invalid.checker, invalid.violation);
    let mut lines = vec![format!("{} ({checker}): {}", violation.kind, violation.what)];
    lines.extend(describe_faults_around(invalid.operation, faults));
    lines.push(String::new());
    for (operation, relation) in &invalid.neighbourhood {
        let (marker, relation, max_steps) = match relation {
            Relation::Itself => (">", "INVALID", usize::MAX),
            Relation::SameTransaction => (" ", "same transaction", MAX_STEPS),
            Relation::SameCell => (" ", "same cell", MAX_STEPS),
        };
        let (from, event) = (seconds(operation.invocation.time_ns), operation.last_event());
        let until = operation
            .completion
            .map_or("never".to_owned(), |event| seconds(event.time_ns));
        let transaction = operation.transaction().map_or("unknown".to_owned(), String::from);
        lines.extend([
            format!(
                "{marker} {from} to {until}  event {}, process {}, transaction {transaction} ({relation})",
                event.index, event.process.0
            ),
            format!("{marker}     {}", operation.describe_call(max_steps)),
            format!("{marker}     {}", operation.describe_outcome()),
        ]);
    }
    lines
}

/// Names the faults during the operation, or the last one before it.
fn describe_faults_around(operation: Operation<'_>, faults: &[InjectedFault]) -> Option<String> {
    let (from, until) = operation.span_ns();
    let during = named(faults).filter(|(_, fault)| fault.begun_ns <= until && fault.ended_ns >= from);
    let during: Vec<String> = during.map(|(name, _)| name).collect();
    if !during.is_empty() {
        return Some(format!("The operation ran during {}.", during.join(", ")));
    }
    let before = named(faults).filter(|(_, fault)| fault.ended_ns < from);
    let (name, fault) = before.max_by_key(|(_, fault)| fault.ended_ns)?;
    let after = seconds(from - fault.ended_ns);
    Some(format!(
        "The operation was invoked {after} s after the end of {name}."
    ))
}

/// The faults, with the names that all sections use: "#1 kill-leader".
fn named(faults: &[InjectedFault]) -> impl Iterator<Item = (String, &InjectedFault)> {
    (1..)
        .zip(faults)
        .map(|(number, fault)| (format!("#{number} {}", fault.fault), fault))
}

/// The findings of each checker, the worst verdicts first.
pub(super) fn checkers(findings: &[Findings]) -> Vec<String> {
    let checkers = checker::all();
    let mut sorted: Vec<&Findings> = findings.iter().collect();
    sorted.sort_by_key(|findings| std::cmp::Reverse(findings.verdict));
    let mut lines = Vec::new();
    for findings in sorted {
        lines.push(format!("{}: {}", findings.checker, verdict(findings.verdict)));
        let checker = checkers.iter().find(|checker| checker.name() == findings.checker);
        lines.extend(checker.map(|checker| format!("    checks: {}", checker.checks())));
        for violation in &findings.violations {
            let event = violation.event.map(|index| format!(" (event {index})"));
            let event = event.unwrap_or_default();
            lines.push(format!(
                "    violation: {}: {}{event}",
                violation.kind, violation.what
            ));
        }
        lines.extend(findings.missing.iter().map(|what| format!("    missing: {what}")));
        let counted: Vec<String> = findings
            .counted
            .iter()
            .map(|(what, count)| format!("{what} {count}"))
            .collect();
        if !counted.is_empty() {
            lines.push(format!("    counted: {}", counted.join(", ")));
        }
    }
    lines
}

/// Each fault with its evidence, and what the clients saw of it.
pub(super) fn faults(faults: &[InjectedFault], operations: &[Operation<'_>]) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, fault) in named(faults) {
        let mut completed = operations.to_vec();
        completed.retain(|operation| (fault.begun_ns..=fault.ended_ns).contains(&operation.span_ns().1));
        let [ok, fail, info] = count_outcomes(&completed);
        let next_commit = match ms_until_commit(fault, operations) {
            Some(ms) => format!("a commit {ms} ms after its cause was removed"),
            None => "no commit after its cause was removed".to_owned(),
        };
        let evidence = fault.evidence.as_deref();
        lines.extend([
            format!(
                "{} to {}  {name}: {}",
                seconds(fault.begun_ns),
                seconds(fault.ended_ns),
                fault.what
            ),
            format!(
                "    evidence: {}",
                evidence.unwrap_or("none, so it may have had no effect")
            ),
            format!("    clients: {ok} ok, {fail} fail, {info} info meanwhile; {next_commit}"),
        ]);
    }
    lines
}

fn ms_until_commit(fault: &InjectedFault, operations: &[Operation<'_>]) -> Option<u64> {
    let healed_ns = fault.healed_ns?;
    let completions = operations.iter().filter_map(|operation| operation.completion);
    let commits =
        completions.filter(|event| event.kind == Kind::Ok && matches!(event.call, Call::Transact { .. }));
    let next_ns = commits
        .filter_map(|event| event.time_ns.checked_sub(healed_ns))
        .min()?;
    Some(next_ns / MS)
}

/// A process's log lines, interleaved by time with the start and the end of each fault.
pub(super) fn log(excerpt: &LogExcerpt, faults: &[InjectedFault]) -> Vec<String> {
    if excerpt.lines.is_empty() {
        return Vec::new();
    }
    let mut edges = Vec::new();
    for (name, fault) in named(faults) {
        edges.push((fault.begun_ns, format!("{name} begins: {}", fault.what)));
        edges.push((fault.ended_ns, format!("{name} is over")));
    }
    edges.sort();
    let mut edges = edges.into_iter().peekable();
    let describe_edge = |(at_ns, text): (u64, String)| format!("{:>8}  --- {text}", seconds(at_ns));
    let mut lines = Vec::new();
    for line in &excerpt.lines {
        let is_earlier =
            |(edge_ns, _): &(u64, String)| line.at_ns.is_some_and(|at| i128::from(*edge_ns) <= at);
        while let Some(edge) = edges.next_if(is_earlier) {
            lines.push(describe_edge(edge));
        }
        let at = line.at_ns.map(seconds).unwrap_or_default();
        lines.push(match line.repeats {
            0 => format!("{at:>8}  {}", line.text),
            repeats => format!("{at:>8}  {} (and {repeats} more like it)", line.text),
        });
    }
    lines.extend(edges.map(describe_edge));
    if excerpt.omitted > 0 {
        lines.push(format!("Further relevant lines in the log: {}", excerpt.omitted));
    }
    lines
}
