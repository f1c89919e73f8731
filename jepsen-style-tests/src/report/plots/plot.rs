//! The common parts of all plots over time: axes, legend and shaded faults.

use crate::nemesis::InjectedFault;
use crate::report::markup::{Attribute, Markup, Px};
use crate::report::words;

/// The target size of a plot. Scaling a plot would scale its text, so there are two sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::report) enum Size {
    /// For wide screens, and for the files.
    Wide,
    /// For phones: faults are labelled by number, without their names.
    Narrow,
}

/// A plot over time, with the faults as shaded areas.
pub(in crate::report) struct Plot<'a> {
    size: Size,
    title: &'static str,
    /// The legend: class and text of each marker.
    legend: Vec<(&'static str, String)>,
    /// The visible interval, in nanoseconds.
    span: (u64, u64),
    faults: &'a [InjectedFault],
    labels: Vec<Label>,
    rows: usize,
    height: f64,
    axis: Axis,
    body: Markup,
}

/// The vertical axis.
#[derive(Clone, Debug)]
pub(in crate::report) struct Axis {
    scale: Scale,
    min: f64,
    max: f64,
    ticks: Vec<(f64, String)>,
}

#[derive(Clone, Copy, Debug)]
enum Scale {
    Linear,
    Log,
}

/// The position of a fault's name.
struct Label {
    text: String,
    x: f64,
    row: usize,
}

/// Left margin, for the labels of the vertical axis.
pub(in crate::report) const LEFT: f64 = 58.0;
const RIGHT: f64 = 14.0;
/// The height of a text row.
const ROW: f64 = 15.0;
/// The approximate width of a character.
const LETTER: f64 = 6.3;
/// Maximum rows of fault names. Further faults have numbers only, or no label.
const ROWS: usize = 5;

impl Size {
    pub(in crate::report) fn width(self) -> f64 {
        match self {
            Self::Wide => 1100.0,
            Self::Narrow => 372.0,
        }
    }
}

impl Axis {
    /// From zero to at least `max`.
    pub(in crate::report) fn up_to(max: f64) -> Self {
        Self::between(0.0, max.max(1.0))
    }

    /// A linear axis that covers at least this range, with evenly spaced ticks.
    pub(in crate::report) fn between(min: f64, max: f64) -> Self {
        let step = nice_step((max - min).max(1.0) / 4.0).max(1.0);
        let (first, last) = ((min / step).floor() as i64, (max / step).ceil() as i64);
        let ticks = (first..=last).map(|index| index as f64 * step);
        Self {
            scale: Scale::Linear,
            min: first as f64 * step,
            max: last as f64 * step,
            ticks: ticks.map(|tick| (tick, words::number(tick as i128))).collect(),
        }
    }

    /// A logarithmic axis in milliseconds.
    pub(in crate::report) fn log_ms(min: f64, max: f64) -> Self {
        let first = min.max(0.1).log10().floor() as i32;
        let last = (max.max(0.1).log10().ceil() as i32).max(first + 1);
        let text = |power: i32| match power {
            ..0 => format!("{} ms", 10_f64.powi(power)),
            0..3 => format!("{} ms", 10_u64.pow(power.unsigned_abs())),
            _ => format!("{} s", words::number(10_i128.pow(power.unsigned_abs() - 3))),
        };
        Self {
            scale: Scale::Log,
            min: 10_f64.powi(first),
            max: 10_f64.powi(last),
            ticks: (first..=last)
                .map(|power| (10_f64.powi(power), text(power)))
                .collect(),
        }
    }

    /// An axis without labels.
    pub(in crate::report) fn none() -> Self {
        Self {
            scale: Scale::Linear,
            min: 0.0,
            max: 1.0,
            ticks: Vec::new(),
        }
    }

    /// The relative height of a value, from 0 at the bottom to 1 at the top.
    fn share(&self, value: f64) -> f64 {
        let share = match self.scale {
            Scale::Linear => (value - self.min) / (self.max - self.min),
            Scale::Log => {
                (value.max(self.min).log10() - self.min.log10()) / (self.max.log10() - self.min.log10())
            }
        };
        share.clamp(0.0, 1.0)
    }
}

impl<'a> Plot<'a> {
    pub(in crate::report) fn new(
        size: Size,
        title: &'static str,
        span: (u64, u64),
        faults: &'a [InjectedFault],
        height: f64,
        axis: Axis,
    ) -> Self {
        let mut plot = Self {
            size,
            title,
            legend: Vec::new(),
            span: (span.0, span.1.max(span.0 + 1)),
            faults,
            labels: Vec::new(),
            rows: 0,
            height,
            axis,
            body: Markup::default(),
        };
        plot.place_labels();
        plot
    }

    /// Adds a marker to the legend.
    pub(in crate::report) fn explain(&mut self, class: &'static str, text: impl Into<String>) {
        self.legend.push((class, text.into()));
    }

    /// The horizontal position of a time.
    pub(in crate::report) fn x(&self, ns: u64) -> f64 {
        let (from, until) = self.span;
        let share = (ns.clamp(from, until) - from) as f64 / (until - from) as f64;
        LEFT + share * (self.size.width() - LEFT - RIGHT)
    }

    /// The vertical position of a value.
    pub(in crate::report) fn y(&self, value: f64) -> f64 {
        self.top() + (1.0 - self.axis.share(value)) * self.height
    }

    /// The top of the plot area.
    pub(in crate::report) fn top(&self) -> f64 {
        28.0 + self.legend_rows() as f64 * ROW + self.rows as f64 * ROW
    }

    pub(in crate::report) fn bottom(&self) -> f64 {
        self.top() + self.height
    }

    /// The markup to draw into. Complete the legend before drawing, because each legend row moves the plot
    /// area down.
    pub(in crate::report) fn draw(&mut self) -> &mut Markup {
        &mut self.body
    }

    /// Labels a row at this height, left of the plot area.
    pub(in crate::report) fn name_row(&mut self, y: f64, text: &str) {
        self.body.element(
            "text",
            &[("x", &Px(LEFT - 6.0)), ("y", &Px(y)), ("class", &"tick end")],
            text,
        );
    }

    pub(in crate::report) fn finish(self) -> Markup {
        let (width, height) = (self.size.width(), self.bottom() + 24.0);
        let mut svg = Markup::default();
        let view = format!("0 0 {} {}", Px(width), Px(height));
        svg.open(
            "svg",
            &[
                ("xmlns", &"http://www.w3.org/2000/svg"),
                ("class", &"plot"),
                ("role", &"img"),
                ("viewBox", &view),
                ("width", &Px(width)),
                ("height", &Px(height)),
            ],
        );
        svg.element("title", &[], self.title);
        svg.element("text", &[("class", &"title"), ("x", &0), ("y", &14)], self.title);
        self.write_legend(&mut svg);
        self.write_faults(&mut svg);
        self.write_axes(&mut svg);
        svg.add(&self.body);
        svg.close("svg");
        svg
    }

    /// The position of each legend entry: horizontal offset and row.
    fn legend_positions(&self) -> Vec<(f64, usize)> {
        let (mut x, mut row) = (0.0, 0);
        let width = |text: &str| 14.0 + text.chars().count() as f64 * LETTER + 12.0;
        let mut coordinates = Vec::new();
        for (_, text) in &self.legend {
            if x > 0.0 && x + width(text) > self.size.width() {
                (x, row) = (0.0, row + 1);
            }
            coordinates.push((x, row));
            x += width(text);
        }
        coordinates
    }

    fn legend_rows(&self) -> usize {
        self.legend_positions().last().map_or(0, |(_, row)| row + 1)
    }

    fn write_legend(&self, svg: &mut Markup) {
        for ((class, text), (x, row)) in self.legend.iter().zip(self.legend_positions()) {
            let y = 24.0 + row as f64 * ROW + 8.0;
            let sign: [Attribute<'_>; 4] = [
                ("class", &format!("sign {class}")),
                ("cx", &Px(x + 5.0)),
                ("cy", &Px(y)),
                ("r", &4),
            ];
            svg.open("circle", &sign).close("circle");
            svg.element("text", &[("x", &Px(x + 13.0)), ("y", &Px(y + 4.0))], text);
        }
    }

    /// The visible faults, each with its index in the list of all faults.
    fn faults_shown(&self) -> impl Iterator<Item = (usize, &'a InjectedFault)> + use<'a> {
        let (from, until) = self.span;
        let in_sight =
            move |(_, fault): &(usize, &InjectedFault)| fault.begun_ns <= until && fault.ended_ns >= from;
        self.faults.iter().enumerate().filter(in_sight)
    }

    fn write_faults(&self, svg: &mut Markup) {
        let top = self.top();
        for (index, fault) in self.faults_shown() {
            let (from, until) = (self.x(fault.begun_ns), self.x(fault.ended_ns));
            let class = if fault.evidence.is_some() {
                "fault"
            } else {
                "fault missing"
            };
            svg.open(
                "rect",
                &[
                    ("class", &class),
                    ("x", &Px(from)),
                    ("y", &Px(top)),
                    // A minimum width, for visibility.
                    ("width", &Px((until - from).max(1.5))),
                    ("height", &Px(self.height)),
                ],
            );
            let evidence = fault
                .evidence
                .as_deref()
                .unwrap_or("unknown whether it had an effect");
            let label = format!("{} {}: {}; {evidence}", index + 1, fault.fault, fault.what);
            svg.element("title", &[], label).close("rect");
        }
        for label in &self.labels {
            let y = top - (self.rows - label.row) as f64 * ROW + 10.0;
            let line: [Attribute<'_>; 5] = [
                ("class", &"lead"),
                ("x1", &Px(label.x)),
                ("x2", &Px(label.x)),
                ("y1", &Px(y - 9.0)),
                ("y2", &Px(top)),
            ];
            svg.open("line", &line).close("line");
            let attributes: [Attribute<'_>; 3] =
                [("class", &"name"), ("x", &Px(label.x + 3.0)), ("y", &Px(y))];
            svg.element("text", &attributes, &label.text);
        }
    }

    fn write_axes(&self, svg: &mut Markup) {
        let (right, bottom) = (self.size.width() - RIGHT, self.bottom());
        for (value, text) in &self.axis.ticks {
            let y = self.y(*value);
            line(svg, "grid", (LEFT, y), (right, y));
            svg.element(
                "text",
                &[
                    ("class", &"tick end"),
                    ("x", &Px(LEFT - 6.0)),
                    ("y", &Px(y + 4.0)),
                ],
                text,
            );
        }
        let ticks = if self.size == Size::Wide { 14.0 } else { 5.0 };
        let (from, until) = (self.span.0 as f64 / 1e9, self.span.1 as f64 / 1e9);
        let step = nice_step((until - from) / ticks);
        let (first, last) = ((from / step).ceil() as u64, (until / step).floor() as u64);
        for index in first..=last {
            let second = index as f64 * step;
            let x = self.x((second * 1e9) as u64);
            line(svg, "grid", (x, bottom), (x, bottom + 4.0));
            let text = format!("{} s", (second * 1e6).round() / 1e6);
            let attributes: [Attribute<'_>; 3] = [
                ("class", &"tick middle"),
                ("x", &Px(x)),
                ("y", &Px(bottom + 16.0)),
            ];
            svg.element("text", &attributes, text);
        }
        line(svg, "axis", (LEFT, bottom), (right, bottom));
    }

    /// Places a label above the start of each fault: its name if that fits, otherwise its number. If neither
    /// fits, there is no label.
    fn place_labels(&mut self) {
        let mut order: Vec<(usize, &InjectedFault)> = self.faults_shown().collect();
        order.sort_by_key(|(_, fault)| fault.begun_ns);
        let mut ends: Vec<f64> = Vec::new();
        for (index, fault) in order {
            let x = self.x(fault.begun_ns);
            // The label goes below the last row that is occupied at `x`, so that its vertical line crosses no
            // other label.
            let row = ends.iter().rposition(|end| *end > x).map_or(0, |row| row + 1);
            let named = format!("{} {}", index + 1, fault.fault);
            let numbered = (index + 1).to_string();
            // The row below the names is reserved for numbers, so that a fault without room for its name may
            // still have a label.
            let texts = match self.size {
                Size::Wide => vec![(named, ROWS), (numbered, ROWS + 1)],
                Size::Narrow => vec![(numbered, 2)],
            };
            let fitting = texts.into_iter().find_map(|(text, rows)| {
                let end = x + 3.0 + text.chars().count() as f64 * LETTER;
                (row < rows && end <= self.size.width()).then_some((text, end + 6.0))
            });
            let Some((text, end)) = fitting else { continue };
            ends.truncate(row);
            ends.push(end);
            self.rows = self.rows.max(row + 1);
            self.labels.push(Label { text, x, row });
        }
    }
}

pub(in crate::report) fn line(svg: &mut Markup, class: &'static str, from: (f64, f64), to: (f64, f64)) {
    let ends: [Attribute<'_>; 5] = [
        ("class", &class),
        ("x1", &Px(from.0)),
        ("y1", &Px(from.1)),
        ("x2", &Px(to.0)),
        ("y2", &Px(to.1)),
    ];
    svg.open("line", &ends).close("line");
}

/// The smallest of 1, 2 or 5 times a power of ten that is at least `min`.
fn nice_step(min: f64) -> f64 {
    let power = 10_f64.powf(min.max(1e-6).log10().floor());
    [1.0, 2.0, 5.0]
        .iter()
        .map(|times| times * power)
        .find(|step| *step >= min * 0.999_999)
        .unwrap_or(power * 10.0)
}
