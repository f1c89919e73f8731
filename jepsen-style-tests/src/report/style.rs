//! The style sheets of the page and the plots.

use super::markup::Markup;

/// The style of plots, for light and dark mode.
pub(super) const PLOT: &str = include_str!("plot.css");
pub(super) const PAGE: &str = include_str!("page.css");

/// Converts a plot to a self-contained file.
pub(super) fn standalone(drawing: &Markup) -> String {
    let drawing = drawing.as_str();
    let inside = drawing.find('>').map_or(drawing.len(), |end| end + 1);
    let (head, rest) = drawing.split_at(inside);
    format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{head}<style>{PLOT}</style>{rest}")
}
