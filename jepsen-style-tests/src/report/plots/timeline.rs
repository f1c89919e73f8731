//! A timeline of each client process.

use std::collections::BTreeMap;

use super::RunView;
use super::plot::{Axis, Size};
use super::shapes::{OUTCOMES, Shapes};
use crate::history::Process;
use crate::report::markup::Markup;
use crate::report::words::{self, pluralize};

/// Maximum number of rows.
const LANES: usize = 32;

pub(super) fn draw(view: &RunView<'_>, size: Size) -> Option<Markup> {
    let lanes = lanes(view);
    let count = lanes.values().max()? + 1;
    let shown = count.min(LANES);
    let row = 14.0;
    let height = shown as f64 * row;
    let mut plot = view.plot(size, "Operations by process", height, Axis::none());
    view.explain_outcomes(&mut plot);
    if shown < count {
        plot.explain(
            "none",
            format!("{} not shown", pluralize((count - shown) as u64, "more row")),
        );
    }
    for lane in 0..shown {
        let y = plot.top() + (lane as f64 + 0.5) * row;
        if size == Size::Wide || lane % 2 == 0 {
            plot.name_row(y + 4.0, &format!("{}", lane + 1));
        }
    }
    for (kind, class, _) in OUTCOMES {
        let mut bars: BTreeMap<usize, Vec<(f64, f64)>> = BTreeMap::new();
        for (invocation, completion) in &view.operations {
            let lane = lanes[&invocation.process];
            if lane < shown && words::outcome_kind(*completion) == kind {
                let end = completion.map_or(view.end_ns, |completion| completion.time_ns);
                let (from, to) = (plot.x(invocation.time_ns), plot.x(end));
                // A minimum width and gap, so that short and consecutive operations are visible.
                bars.entry(lane)
                    .or_default()
                    .push((from, (to - 0.4).max(from + 0.8)));
            }
        }
        let mut shapes = Shapes::new(class);
        for (lane, bars) in bars {
            let y = plot.top() + (lane as f64 + 0.5) * row;
            for (from, to) in merge(bars) {
                shapes.bar(from, to, y);
            }
        }
        let mut drawn = Markup::default();
        drawn.open("g", &[("class", &"bars")]);
        shapes.draw(&mut drawn);
        drawn.close("g");
        plot.draw().add(&drawn);
    }
    Some(plot.finish())
}

/// Assigns each process the first row that is free at its start.
fn lanes(view: &RunView<'_>) -> BTreeMap<Process, usize> {
    let mut spans: BTreeMap<Process, (u64, u64)> = BTreeMap::new();
    for (invocation, completion) in &view.operations {
        let end = completion.map_or(view.end_ns, |completion| completion.time_ns);
        let span = spans
            .entry(invocation.process)
            .or_insert((invocation.time_ns, end));
        span.1 = span.1.max(end);
    }
    let mut in_order: Vec<_> = spans.into_iter().collect();
    in_order.sort_by_key(|(_, span)| *span);
    let mut free_from: Vec<u64> = Vec::new();
    let mut lanes = BTreeMap::new();
    for (process, (from, until)) in in_order {
        let lane = free_from.iter().position(|free| *free <= from);
        match lane {
            Some(lane) => free_from[lane] = until,
            None => free_from.push(until),
        }
        lanes.insert(process, lane.unwrap_or(free_from.len() - 1));
    }
    lanes
}

/// Merges bars that are too close to be distinguished.
fn merge(bars: Vec<(f64, f64)>) -> Vec<(f64, f64)> {
    let mut merged: Vec<(f64, f64)> = Vec::new();
    for (from, to) in bars {
        match merged.last_mut() {
            Some(last) if from - last.1 < 0.2 => last.1 = last.1.max(to),
            _ => merged.push((from, to)),
        }
    }
    merged
}
