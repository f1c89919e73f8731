//! The plots of a run.

mod money;
pub(super) mod plot;
pub(super) mod shapes;
mod timeline;

use std::collections::BTreeMap;

use self::plot::{Axis, Plot, Size, line};
use self::shapes::{OUTCOMES, Shapes};
use crate::checker::{Case, IN_DOUBT_BOUND_MS};
use crate::history::{Event, Kind};
use crate::report::markup::{Markup, Px};
use crate::report::words::{self, MS, number};

pub(super) struct Drawing {
    /// The file name without extension.
    pub(super) name: &'static str,
    /// The text under the plot on the page.
    pub(super) caption: String,
    pub(super) wide: Markup,
    pub(super) narrow: Markup,
}

type PlotFunction = fn(&RunView<'_>, Size) -> Option<Markup>;

/// CSS classes of the first five participants. Further participants share the last class.
const MEMBERS: [&str; 5] = ["m1", "m2", "m3", "m4", "m5"];

/// All plots that have data.
pub(super) fn all(view: &RunView<'_>) -> Vec<Drawing> {
    let drawings: [(&'static str, PlotFunction, String); 5] = [
        ("rate", rate, "Operations by the time of their completion, stacked by outcome.".into()),
        (
            "latency",
            latency,
            "Each operation is a point at the time of its invocation; the scale is logarithmic.".into(),
        ),
        ("money", money::draw, money::caption(view)),
        (
            "in-doubt",
            in_doubt,
            "Each point is a transaction at one participant: when the participant voted Yes, and how long it then waited for the \
             decision, by its own clock, which a fault may have moved."
                .into(),
        ),
        (
            "timeline",
            timeline::draw,
            "Each bar is an operation, from invocation to completion. A row holds consecutive processes: after an \
             operation whose outcome is unknown a client continues under a new number."
                .into(),
        ),
    ];
    drawings
        .into_iter()
        .filter_map(|(name, draw, caption)| {
            Some(Drawing {
                name,
                caption,
                wide: draw(view, Size::Wide)?,
                narrow: draw(view, Size::Narrow)?,
            })
        })
        .collect()
}

fn latency(view: &RunView<'_>, size: Size) -> Option<Markup> {
    let ms = |(invocation, completion): &(&Event, Option<&Event>)| {
        let end = completion.map_or(view.end_ns, |completion| completion.time_ns);
        end.saturating_sub(invocation.time_ns) as f64 / MS as f64
    };
    let least = view.operations.iter().map(ms).reduce(f64::min)?;
    let most = view.operations.iter().map(ms).fold(0.0, f64::max);
    let mut plot = view.plot(
        size,
        "Latency of each operation",
        260.0,
        Axis::log_ms(least, most),
    );
    view.explain_outcomes(&mut plot);
    for (kind, class, _) in OUTCOMES {
        let mut points = Shapes::new(class);
        for operation in &view.operations {
            if words::outcome_kind(operation.1) == kind {
                points.point(plot.x(operation.0.time_ns), plot.y(ms(operation)));
            }
        }
        scatter(&mut plot, points);
    }
    Some(plot.finish())
}

/// Draws points. The page's style sets their size, by the class `points`.
fn scatter(plot: &mut Plot, points: Shapes) {
    let mut drawn = Markup::default();
    drawn.open("g", &[("class", &"points")]);
    points.draw(&mut drawn);
    drawn.close("g");
    plot.draw().add(&drawn);
}

fn rate(view: &RunView<'_>, size: Size) -> Option<Markup> {
    let bin_ns = bin_ns(view.end_ns);
    let mut bins: BTreeMap<u64, [u64; 3]> = BTreeMap::new();
    for (_, completion) in &view.operations {
        let at = completion.map_or(view.end_ns, |completion| completion.time_ns);
        let index = OUTCOMES
            .iter()
            .position(|(kind, ..)| *kind == words::outcome_kind(*completion))?;
        bins.entry(at / bin_ns).or_default()[index] += 1;
    }
    let per_second = |count: u64| count as f64 * 1e9 / bin_ns as f64;
    let most = bins
        .values()
        .map(|bin| per_second(bin.iter().sum()))
        .reduce(f64::max)?;
    let mut plot = view.plot(size, "Operations per second", 170.0, Axis::up_to(most));
    view.explain_outcomes(&mut plot);
    for (bin, counts) in &bins {
        let (left, right) = (plot.x(bin * bin_ns), plot.x((bin + 1) * bin_ns));
        let mut below = 0;
        for (count, (_, class, _)) in counts.iter().zip(OUTCOMES) {
            let (low, high) = (plot.y(per_second(below)), plot.y(per_second(below + count)));
            below += count;
            if *count == 0 {
                continue;
            }
            // A minimum height, so that one unknown outcome among a thousand operations is visible.
            let height = if class == "info" {
                (low - high).max(2.0)
            } else {
                low - high
            };
            plot.draw().open(
                "rect",
                &[
                    ("class", &format!("bar {class}")),
                    ("x", &Px(left)),
                    ("y", &Px(low - height)),
                    ("width", &Px((right - left - 0.6).max(0.4))),
                    ("height", &Px(height)),
                ],
            );
            plot.draw().close("rect");
        }
    }
    Some(plot.finish())
}

/// The width of a time bin: at most 240 bins of at least half a second.
fn bin_ns(end_ns: u64) -> u64 {
    let least = end_ns / 240;
    [500, 1_000, 2_000, 5_000, 10_000, 30_000]
        .iter()
        .map(|ms| ms * MS)
        .find(|bin| *bin >= least)
        .unwrap_or(least.max(1))
}

fn in_doubt(view: &RunView<'_>, size: Size) -> Option<Markup> {
    let began = view.case.evidence.began_unix_ms?;
    // Skips promises dated before the history: those of the opening transactions, and those shifted by a
    // clock fault.
    let times: Vec<(&String, Vec<(u64, u64)>)> = view
        .case
        .evidence
        .participants
        .iter()
        .map(|(name, found)| {
            let waits = found.promised.iter().filter_map(|(tx, promised)| {
                let ms = found.decision_received_ms.get(tx)?.saturating_sub(*promised);
                Some((promised.checked_sub(began)?.saturating_mul(MS), ms))
            });
            (name, waits.collect())
        })
        .collect();
    let most = times
        .iter()
        .flat_map(|(_, times)| times.iter().map(|(_, ms)| *ms))
        .max()?;
    let axis = Axis::log_ms(1.0, most.max(IN_DOUBT_BOUND_MS) as f64);
    let mut plot = view.plot(size, "Time in doubt", 200.0, axis);
    let class = |index: usize| MEMBERS[index.min(MEMBERS.len() - 1)];
    for (index, (name, times)) in times.iter().enumerate() {
        let longest = times.iter().map(|(_, ms)| *ms).max().unwrap_or_default();
        plot.explain(
            class(index),
            format!("{name} (longest {})", words::millis(longest)),
        );
    }
    plot.explain("bound", "limit without a fault");
    let y = plot.y(IN_DOUBT_BOUND_MS as f64);
    let (from, to) = ((plot.x(0), y), (plot.x(view.end_ns), y));
    line(plot.draw(), "bound", from, to);
    for (index, (_, times)) in times.iter().enumerate() {
        let mut points = Shapes::new(class(index));
        for (at_ns, ms) in times {
            points.point(plot.x(*at_ns), plot.y((*ms).max(1) as f64));
        }
        scatter(&mut plot, points);
    }
    Some(plot.finish())
}

/// The input of all plots: a run with its operations and its end time.
pub(super) struct RunView<'a> {
    pub(super) case: Case<'a>,
    pub(super) operations: Vec<(&'a Event, Option<&'a Event>)>,
    /// The end of the last operation or fault.
    pub(super) end_ns: u64,
}

impl<'a> RunView<'a> {
    pub(super) fn new(case: Case<'a>) -> Self {
        let events = case.history.events.iter().map(|event| event.time_ns);
        let faults = case.faults.iter().map(|fault| fault.ended_ns);
        Self {
            case,
            operations: case.history.operations(),
            end_ns: events.chain(faults).max().unwrap_or_default(),
        }
    }

    pub(super) fn plot(&self, size: Size, title: &'static str, height: f64, axis: Axis) -> Plot<'a> {
        Plot::new(size, title, (0, self.end_ns), self.case.faults, height, axis)
    }

    /// The number of operations with this result.
    pub(super) fn count_with(&self, kind: Kind) -> u64 {
        let matching = self
            .operations
            .iter()
            .filter(|(_, completion)| words::outcome_kind(*completion) == kind);
        matching.count() as u64
    }

    pub(super) fn explain_outcomes(&self, plot: &mut Plot<'_>) {
        for (kind, class, text) in OUTCOMES {
            plot.explain(class, format!("{text} ({})", number(self.count_with(kind))));
        }
    }
}
