//! The results as a self-contained HTML page with charts.

use super::chart::{Axis, Chart, Series, escape};
use crate::{Figures, LeaderKills, Pace, PaymentMode, Point, PointResult, Results, Size};

const STYLE: &str = include_str!("page.css");

impl Results {
    /// Renders the results as an HTML page.
    pub fn to_html(&self) -> String {
        let usual: Vec<&PointResult> = self
            .measured
            .iter()
            .filter(|measured| !measured.point.hot && measured.point.size.nodes == Size::USUAL.nodes)
            .collect();
        let by_in_flight = sort_by_property(&usual, |point| {
            (point.size.members == 2).then_some(in_flight(point)?)
        });
        let by_members = sort_by_property(&usual, |point| {
            (in_flight(point)? == 16.0).then_some(f64::from(point.size.members))
        });
        let mut charts = Vec::new();
        if by_in_flight.len() > 1 {
            charts.extend([throughput(&by_in_flight), latency(&by_in_flight)]);
        }
        if by_members.len() > 1 {
            charts.push(members(&by_members));
        }
        charts.extend(self.kills.as_ref().map(leader_kill));
        let charts: String = charts.iter().map(Chart::to_svg).collect();
        let table = escape(&self.to_string());
        format!(
            "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>Unanimo: what a transaction costs</title>\n\
             <style>{STYLE}</style>\n<h1>What a transaction costs</h1>\n\
             <p>The same changes to accounts at several banks: as plain calls (baseline), and as one transaction.</p>\n\
             <div class=\"plots\">\n{charts}</div>\n<pre>{table}</pre>\n</html>\n"
        )
    }
}

/// Measured points, sorted by one of their properties.
type SortedPoints<'a> = Vec<(f64, &'a PointResult)>;

fn sort_by_property<'a>(
    measured: &[&'a PointResult],
    property: impl Fn(&Point) -> Option<f64>,
) -> SortedPoints<'a> {
    let mut sorted: SortedPoints<'a> = measured
        .iter()
        .filter_map(|measured| Some((property(&measured.point)?, *measured)))
        .collect();
    sorted.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    sorted
}

fn in_flight(point: &Point) -> Option<f64> {
    match point.pace {
        Pace::InFlight(count) => Some(count as f64),
        Pace::PerSecond(_) => None,
    }
}

/// One line for each payment mode.
fn lines(sorted: &SortedPoints<'_>, coordinates: impl Fn(f64, &Figures) -> (f64, f64)) -> Vec<Series> {
    let line = |mode: PaymentMode| {
        let figures = sorted
            .iter()
            .filter_map(|(at, measured)| Some((*at, measured.modes.get(&mode)?)));
        Series {
            name: mode.name().to_owned(),
            points: figures.map(|(at, figures)| coordinates(at, figures)).collect(),
        }
    };
    [
        PaymentMode::Baseline,
        PaymentMode::Unanimo,
        PaymentMode::Interactive,
    ]
    .map(line)
    .into_iter()
    .filter(|series| !series.points.is_empty())
    .collect()
}

fn highest(series: &[Series]) -> f64 {
    let values = series.iter().flat_map(|series| &series.points);
    values.map(|(_, y)| *y).fold(0.0, f64::max)
}

fn throughput(by_in_flight: &SortedPoints<'_>) -> Chart {
    let series = lines(by_in_flight, |at, figures| (at, figures.per_second));
    Chart {
        title: "Throughput against payments in flight, 2 members",
        x: Axis::logarithmic_at("in flight", by_in_flight.iter().map(|(at, _)| *at).collect()),
        y: Axis::linear("payments a second", highest(&series)),
        series,
        marks: Vec::new(),
    }
}

fn latency(by_in_flight: &SortedPoints<'_>) -> Chart {
    let series = lines(by_in_flight, |_, figures| {
        (figures.per_second, figures.latency_us.p50 / 1000.0)
    });
    let points = || series.iter().flat_map(|series| &series.points);
    let fastest = points().map(|(_, y)| *y).fold(f64::INFINITY, f64::min);
    let busiest = points().map(|(x, _)| *x).fold(0.0, f64::max);
    Chart {
        title: "Median latency against throughput, 2 members",
        x: Axis::linear("payments a second", busiest),
        y: Axis::logarithmic("ms", fastest, highest(&series)),
        series,
        marks: Vec::new(),
    }
}

fn members(by_members: &SortedPoints<'_>) -> Chart {
    let series = lines(by_members, |at, figures| (at, figures.latency_us.p50 / 1000.0));
    Chart {
        title: "Median latency against members, 16 in flight",
        x: Axis::linear("members", by_members.last().map_or(0.0, |(at, _)| *at)),
        y: Axis::linear("ms", highest(&series)),
        series,
        marks: Vec::new(),
    }
}

fn leader_kill(kills: &LeaderKills) -> Chart {
    let series = vec![Series {
        name: "transactions, 64 in flight".to_owned(),
        points: kills.rate.clone(),
    }];
    Chart {
        title: "The leader is killed",
        x: Axis::linear("seconds", kills.rate.last().map_or(0.0, |(second, _)| *second)),
        y: Axis::linear("payments a second", highest(&series)),
        series,
        // Later kills are outside the chart.
        marks: kills
            .kills
            .first()
            .map(|kill| kill.at_seconds)
            .into_iter()
            .collect(),
    }
}
