//! The markers that stand for operations in a plot.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::history::Kind;
use crate::report::markup::{Attribute, Markup, Px};

/// Points or bars of one class, combined into one path. Points at the same place are drawn once, so that the
/// size of a plot is bounded.
pub(in crate::report) struct Shapes {
    class: &'static str,
    path: String,
    drawn: BTreeSet<(i64, i64)>,
}

/// Each operation result with its CSS class and legend text. Rare results come last, so that they are drawn
/// on top.
pub(in crate::report) const OUTCOMES: [(Kind, &str, &str); 3] = [
    (Kind::Ok, "ok", "ok: it happened"),
    (Kind::Fail, "fail", "fail: it did not happen"),
    (Kind::Info, "info", "info: unknown outcome"),
];

impl Shapes {
    pub(in crate::report) fn new(class: &'static str) -> Self {
        Self {
            class,
            path: String::new(),
            drawn: BTreeSet::new(),
        }
    }

    pub(in crate::report) fn point(&mut self, x: f64, y: f64) {
        if self
            .drawn
            .insert(((x * 2.0).round() as i64, (y * 2.0).round() as i64))
        {
            // Draws a point as a line of zero length with round ends.
            self.push(format_args!("M{} {}h0", Px(x), Px(y)));
        }
    }

    /// Adds a horizontal bar.
    pub(in crate::report) fn bar(&mut self, from: f64, to: f64, y: f64) {
        self.push(format_args!("M{} {}H{}", Px(from), Px(y), Px(to)));
    }

    fn push(&mut self, command: std::fmt::Arguments<'_>) {
        let written = self.path.write_fmt(command);
        debug_assert!(written.is_ok(), "writing to a string does not fail");
    }

    /// Adds the path to a plot.
    pub(in crate::report) fn draw(self, svg: &mut Markup) {
        if self.path.is_empty() {
            return;
        }
        let path: [Attribute<'_>; 2] = [("class", &self.class), ("d", &self.path)];
        svg.open("path", &path).close("path");
    }
}
