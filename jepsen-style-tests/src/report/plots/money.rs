//! The sum of all balances over time, as audits read it.

use std::collections::{BTreeMap, BTreeSet};

use super::RunView;
use super::plot::{Axis, Size, line};
use crate::checker;
use crate::history::{Action, Answer, Call, Kind, Step};
use crate::report::markup::{Markup, Px};
use crate::report::words::{self, number, pluralize};

/// One audit: its completion time, the sum that it read, and whether it committed.
struct BalanceAudit {
    at_ns: u64,
    total: i128,
    accepted: bool,
}

/// The opening total, if the `conservation` checker applies to the workload.
fn opening_total(view: &RunView<'_>) -> Option<i128> {
    let checkers = checker::all();
    let conservation = checkers.iter().find(|checker| checker.name() == "conservation")?;
    let deltas = view
        .case
        .evidence
        .opening
        .iter()
        .filter_map(|step| match step.action {
            Action::Add { delta, .. } => Some(i128::from(delta)),
            Action::Append(_) | Action::Read { .. } => None,
        });
    conservation.applies(&view.case).then(|| deltas.sum())
}

/// The operations that read every opened account.
fn audits(view: &RunView<'_>) -> Vec<BalanceAudit> {
    let cells = |steps: &[Step]| -> BTreeSet<String> { steps.iter().map(words::cell).collect() };
    let accounts = cells(&view.case.evidence.opening);
    let mut audits = Vec::new();
    for (_, completion) in &view.operations {
        let Some(completion) = completion else { continue };
        let steps = completion.call.steps();
        let numbers: BTreeMap<String, i128> = steps
            .iter()
            .filter_map(|step| match step.action {
                Action::Read {
                    number: Some(number), ..
                } => Some((words::cell(step), i128::from(number))),
                _ => None,
            })
            .collect();
        if accounts.iter().all(|account| numbers.contains_key(account)) {
            audits.push(BalanceAudit {
                at_ns: completion.time_ns,
                total: accounts.iter().map(|account| numbers[account]).sum(),
                accepted: completion.kind == Kind::Ok && completion.answer == Some(Answer::Committed),
            });
        }
    }
    audits
}

/// The final total, if all participants returned their cells.
fn final_total(view: &RunView<'_>) -> Option<i128> {
    let layout = view.case.evidence.layout?;
    let found = &view.case.evidence.participants;
    let all = (found.len() as u64) == layout.participants && found.values().all(|found| found.answered);
    let cells = found.values().flat_map(|found| found.cells.values());
    all.then(|| cells.map(|cell| i128::from(cell.number)).sum())
}

pub(super) fn caption(view: &RunView<'_>) -> String {
    let audits = audits(view);
    let invoked = view
        .operations
        .iter()
        .filter(|(invocation, _)| is_audit(view, &invocation.call))
        .count();
    let accepted = audits.iter().filter(|audit| audit.accepted).count();
    format!(
        "The total of each audit, which reads every account in one transaction: {} of {} committed. If a committed audit or \
         the final total differs from the expected total, money was created or lost.",
        accepted,
        pluralize(invoked as u64, "audit")
    )
}

fn is_audit(view: &RunView<'_>, call: &Call) -> bool {
    let read: BTreeSet<String> = call
        .steps()
        .iter()
        .filter(|step| matches!(step.action, Action::Read { .. }))
        .map(words::cell)
        .collect();
    let mut opening = view.case.evidence.opening.iter();
    !read.is_empty() && opening.all(|step| read.contains(&words::cell(step)))
}

pub(super) fn draw(view: &RunView<'_>, size: Size) -> Option<Markup> {
    let opened = opening_total(view)?;
    let audits = audits(view);
    let end = final_total(view);
    let totals = || audits.iter().map(|audit| audit.total).chain(end).chain([opened]);
    let (least, most) = (totals().min()?, totals().max()?);
    // Without margins the axis would be empty if every sum is right.
    let margin = ((most - least) as f64 * 0.15).max(opened as f64 * 0.005).max(2.0);
    let axis = Axis::between(least as f64 - margin, most as f64 + margin);
    let mut plot = view.plot(size, "Money: the totals of the audits", 150.0, axis);
    plot.explain("ok", format!("expected total, {}", number(opened)));
    plot.explain("bad", "too much or too little");
    plot.explain("open", "read, but the audit did not commit");
    plot.explain("final", "in the accounts at the end");
    let y = plot.y(opened as f64);
    let (from, to) = ((plot.x(0), y), (plot.x(view.end_ns), y));
    line(plot.draw(), "opened", from, to);
    let class = |total: i128, right: &'static str| if total == opened { right } else { "bad" };
    for audit in &audits {
        let class = if audit.accepted {
            class(audit.total, "ok")
        } else {
            "open"
        };
        let position = (plot.x(audit.at_ns), plot.y(audit.total as f64));
        dot(
            plot.draw(),
            class,
            position,
            &format!(
                "{} at {} s",
                number(audit.total),
                words::elapsed_seconds(audit.at_ns)
            ),
        );
    }
    if let Some(total) = end {
        let position = (plot.x(view.end_ns), plot.y(total as f64));
        dot(
            plot.draw(),
            class(total, "final"),
            position,
            &format!("{} at the end", number(total)),
        );
    }
    Some(plot.finish())
}

fn dot(svg: &mut Markup, class: &'static str, position: (f64, f64), label: &str) {
    let class = format!("sign {class}");
    svg.open(
        "circle",
        &[
            ("class", &class),
            ("cx", &Px(position.0)),
            ("cy", &Px(position.1)),
            ("r", &4),
        ],
    );
    svg.element("title", &[], label).close("circle");
}
