//! Draws lines as SVG.

use std::fmt::Write as _;

const WIDTH: f64 = 560.0;
const HEIGHT: f64 = 300.0;
const LEFT: f64 = 62.0;
const RIGHT: f64 = 16.0;
const TOP: f64 = 48.0;
const BOTTOM: f64 = 38.0;

pub(crate) struct Axis {
    /// The text shown along the axis.
    pub(crate) name: &'static str,
    scale: Scale,
    min: f64,
    max: f64,
    ticks: Vec<f64>,
}

#[derive(Clone, Copy, PartialEq)]
enum Scale {
    Linear,
    Logarithmic,
}

/// A line through some points.
pub(crate) struct Series {
    /// The text that identifies the line in the chart.
    pub(crate) name: String,
    /// Coordinates in the order of the line.
    pub(crate) points: Vec<(f64, f64)>,
}

/// A line chart.
pub(crate) struct Chart {
    pub(crate) title: &'static str,
    pub(crate) x: Axis,
    pub(crate) y: Axis,
    pub(crate) series: Vec<Series>,
    /// Positions of vertical marks.
    pub(crate) marks: Vec<f64>,
}

impl Axis {
    /// An axis from zero to at least `max`.
    pub(crate) fn linear(name: &'static str, max: f64) -> Self {
        let step = nice_step(max / 5.0);
        let steps = (max / step).ceil().max(1.0);
        Self {
            name,
            scale: Scale::Linear,
            min: 0.0,
            max: steps * step,
            ticks: (0..=steps as u32).map(|tick| f64::from(tick) * step).collect(),
        }
    }

    /// A logarithmic axis that covers `min` to `max`, with ticks at powers of ten.
    pub(crate) fn logarithmic(name: &'static str, min: f64, max: f64) -> Self {
        let first = min.log10().floor() as i32;
        let last = (max.log10().ceil() as i32).max(first + 1);
        let ticks: Vec<f64> = (first..=last).map(|power| 10_f64.powi(power)).collect();
        Self::logarithmic_at(name, ticks)
    }

    /// A logarithmic axis with a tick at each of these values. There have to be at least two.
    pub(crate) fn logarithmic_at(name: &'static str, ticks: Vec<f64>) -> Self {
        Self {
            name,
            scale: Scale::Logarithmic,
            min: ticks[0],
            max: ticks[ticks.len() - 1],
            ticks,
        }
    }

    /// Relative position of a value on the axis, from 0 to 1.
    fn relative_position(&self, value: f64) -> f64 {
        let along = |value: f64| match self.scale {
            Scale::Linear => value,
            Scale::Logarithmic => value.max(self.min).log10(),
        };
        let relative_position = (along(value) - along(self.min)) / (along(self.max) - along(self.min));
        relative_position.clamp(0.0, 1.0)
    }
}

impl Chart {
    /// The SVG element. It needs the styles of `page.css`.
    pub(crate) fn to_svg(&self) -> String {
        let mut svg =
            format!("<svg class=\"plot\" role=\"img\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" width=\"{WIDTH}\">\n");
        let mut add = |markup: String| svg.push_str(&markup);
        add(text("title", 0.0, 14.0, self.title));
        add(self.legend());
        for &tick in &self.y.ticks {
            let y = self.pixel_y(tick);
            add(line("grid", (LEFT, y), (WIDTH - RIGHT, y)));
            add(text("tick end", LEFT - 6.0, y + 4.0, &number(tick)));
        }
        let bottom = HEIGHT - BOTTOM;
        for &tick in &self.x.ticks {
            let x = self.pixel_x(tick);
            add(line("grid", (x, bottom), (x, bottom + 4.0)));
            add(text("tick middle", x, bottom + 16.0, &number(tick)));
        }
        add(line("axis", (LEFT, bottom), (WIDTH - RIGHT, bottom)));
        add(text("tick end", WIDTH - RIGHT, HEIGHT - 6.0, self.x.name));
        add(text("tick", 0.0, TOP - 8.0, self.y.name));
        for &mark in &self.marks {
            let x = self.pixel_x(mark);
            add(line("mark", (x, TOP), (x, bottom)));
        }
        for (index, series) in self.series.iter().enumerate() {
            add(self.line_of(index, series));
        }
        svg.push_str("</svg>\n");
        svg
    }

    fn pixel_x(&self, value: f64) -> f64 {
        LEFT + self.x.relative_position(value) * (WIDTH - LEFT - RIGHT)
    }

    fn pixel_y(&self, value: f64) -> f64 {
        TOP + (1.0 - self.y.relative_position(value)) * (HEIGHT - TOP - BOTTOM)
    }

    fn legend(&self) -> String {
        let mut legend = String::new();
        let mut x = 90.0;
        for (index, series) in self.series.iter().enumerate() {
            let class = class(index);
            let _ = writeln!(legend, "<circle class=\"{class}\" cx=\"{x}\" cy=\"30\" r=\"4\"/>");
            legend.push_str(&text("name", x + 8.0, 34.0, &series.name));
            x += 30.0 + 6.0 * series.name.len() as f64;
        }
        legend
    }

    fn line_of(&self, index: usize, series: &Series) -> String {
        let class = class(index);
        let coordinates = series
            .points
            .iter()
            .map(|&(x, y)| (self.pixel_x(x), self.pixel_y(y)));
        let path: Vec<String> = coordinates
            .clone()
            .map(|(x, y)| format!("{x:.1},{y:.1}"))
            .collect();
        let mut drawn = format!("<polyline class=\"{class}\" points=\"{}\"/>\n", path.join(" "));
        // Draws dots only for short series: a long series reads as a continuous curve.
        if series.points.len() <= 12 {
            for ((x, y), (value_x, value_y)) in coordinates.zip(&series.points) {
                let label = format!("{}: {}, {}", series.name, number(*value_x), number(*value_y));
                let _ = writeln!(
                    drawn,
                    "<circle class=\"{class}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3.5\"><title>{}</title></circle>",
                    escape(&label)
                );
            }
        }
        drawn
    }
}

/// The CSS class of the line at this index.
fn class(index: usize) -> String {
    format!("m{}", index % 5 + 1)
}

fn text(class: &str, x: f64, y: f64, text: &str) -> String {
    format!(
        "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{}</text>\n",
        escape(text)
    )
}

fn line(class: &str, from: (f64, f64), to: (f64, f64)) -> String {
    let ((x1, y1), (x2, y2)) = (from, to);
    format!("<line class=\"{class}\" x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\"/>\n")
}

/// Escapes text for markup.
pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

/// Formats a number with the precision that is visible in a chart.
fn number(value: f64) -> String {
    let digits = if value.abs() >= 100.0 { 0 } else { 2 };
    let text = format!("{value:.digits$}");
    match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text,
    }
}

/// The smallest of 1, 2 or 5 times a power of ten that is at least `min`.
fn nice_step(min: f64) -> f64 {
    let power = 10_f64.powf(min.max(1e-6).log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|times| times * power);
    steps
        .into_iter()
        .find(|step| *step >= min * 0.999)
        .unwrap_or(power * 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_numbers_that_cover_the_values() {
        let axis = Axis::linear("", 4321.0);
        assert_eq!(axis.ticks, [0.0, 1000.0, 2000.0, 3000.0, 4000.0, 5000.0]);
        assert_eq!(axis.relative_position(2500.0), 0.5);
        let axis = Axis::logarithmic("", 0.3, 40.0);
        assert_eq!(axis.ticks.len(), 4);
        assert!((axis.relative_position(1.0) - 1.0 / 3.0).abs() < 1e-9);
        assert_eq!(axis.relative_position(0.0), 0.0);
    }

    #[test]
    fn numbers_are_short() {
        assert_eq!(
            [0.1, 0.25, 1.0, 20.0, 1234.5].map(number),
            ["0.1", "0.25", "1", "20", "1234"]
        );
    }

    #[test]
    fn the_svg_has_every_line_and_escapes_text() {
        let chart = Chart {
            title: "a < b",
            x: Axis::linear("x", 10.0),
            y: Axis::linear("y", 10.0),
            series: vec![Series {
                name: "one & all".to_owned(),
                points: vec![(0.0, 0.0), (10.0, 10.0)],
            }],
            marks: vec![5.0],
        };
        let svg = chart.to_svg();
        assert!(svg.contains("a &lt; b") && svg.contains("one &amp; all"), "{svg}");
        assert!(svg.contains("points=\"62.0,262.0 544.0,48.0\""), "{svg}");
        assert!(svg.contains("class=\"mark\" x1=\"303.0\""), "{svg}");
    }
}
