//! A builder for HTML and SVG. Only string constants of this program are markup; all other text is escaped,
//! so that logs and errors cannot inject markup.

use std::fmt::{Display, Write as _};

#[derive(Clone, Debug, Default)]
pub(super) struct Markup(String);

/// An attribute and its value.
pub(super) type Attribute<'a> = (&'static str, &'a dyn Display);

/// A number of pixels, rounded to tenths.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Px(pub(super) f64);

impl Markup {
    /// Adds constant markup.
    pub(super) fn raw(&mut self, markup: &'static str) -> &mut Self {
        self.0.push_str(markup);
        self
    }

    /// Appends the content of another builder.
    pub(super) fn add(&mut self, other: &Self) -> &mut Self {
        self.0.push_str(&other.0);
        self
    }

    /// Adds escaped text.
    pub(super) fn text(&mut self, text: impl Display) -> &mut Self {
        let written = write!(EscapedText(&mut self.0), "{text}");
        debug_assert!(written.is_ok(), "writing to a string does not fail");
        self
    }

    /// Adds a start tag.
    pub(super) fn open(&mut self, tag: &'static str, attributes: &[Attribute<'_>]) -> &mut Self {
        self.raw("<").raw(tag);
        for (name, value) in attributes {
            self.raw(" ").raw(name).raw("=\"").text(value).raw("\"");
        }
        self.raw(">")
    }

    /// Adds an end tag.
    pub(super) fn close(&mut self, tag: &'static str) -> &mut Self {
        self.raw("</").raw(tag).raw(">\n")
    }

    /// Adds an element with text.
    pub(super) fn element(
        &mut self,
        tag: &'static str,
        attributes: &[Attribute<'_>],
        text: impl Display,
    ) -> &mut Self {
        self.open(tag, attributes).text(text).close(tag)
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

struct EscapedText<'a>(&'a mut String);

impl std::fmt::Write for EscapedText<'_> {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        for character in text.chars() {
            match character {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '"' => self.0.push_str("&quot;"),
                '\'' => self.0.push_str("&#39;"),
                '\n' | '\t' => self.0.push(character),
                // XML does not allow these characters, even escaped.
                _ if character.is_control() || matches!(character, '\u{fffe}' | '\u{ffff}') => {
                    self.0.push('\u{fffd}');
                }
                _ => self.0.push(character),
            }
        }
        Ok(())
    }
}

impl Display for Px {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let tenths = (self.0 * 10.0).round() / 10.0;
        // Avoids "-0".
        write!(f, "{}", if tenths == 0.0 { 0.0 } else { tenths })
    }
}

/// The style of plots, for light and dark mode.
pub(super) const PLOT_STYLE: &str = include_str!("plot.css");
/// The style of the page.
pub(super) const PAGE_STYLE: &str = include_str!("page.css");

/// Converts a plot to a self-contained file.
pub(super) fn standalone(drawing: &Markup) -> String {
    let drawing = drawing.as_str();
    let inside = drawing.find('>').map_or(drawing.len(), |end| end + 1);
    let (head, rest) = drawing.split_at(inside);
    format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{head}<style>{PLOT_STYLE}</style>{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_never_becomes_markup() {
        let mut markup = Markup::default();
        markup.element(
            "p",
            &[("title", &"\"><script>")],
            "<script>alert('&')</script>\u{1b}[31m",
        );
        assert_eq!(
            markup.as_str(),
            "<p title=\"&quot;&gt;&lt;script&gt;\">&lt;script&gt;alert(&#39;&amp;&#39;)&lt;/script&gt;\u{fffd}[31m</p>\n"
        );
    }

    #[test]
    fn pixels_are_rounded_to_tenths() {
        let written: Vec<_> = [1.0, 1.04, 1.06, -0.01]
            .iter()
            .map(|px| Px(*px).to_string())
            .collect();
        assert_eq!(written, ["1", "1", "1.1", "0"]);
    }
}
