//! For banks that use a database: compares Unanimo transactions with running the same SQL without a
//! coordinator.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use thiserror::Error;
use unanimo_postgres::BoxError;

use crate::cluster::testbed::{TestbedError, with_testbed};
use crate::experiments::promise_writes::count_promise_writes;
use crate::figures::Slice;
use crate::ratio::{Ratio, write_ratios};
use crate::report::table::{point_lines, write_points};
use crate::run::Plan;
use crate::system::cpu_steal::CpuTime;
use crate::{ClusterSettings, Figures, Pace, PaymentMode, Point, PointResult};

/// The results: the figures of each mode, and the ratios.
#[derive(Clone, Debug)]
pub struct SqlComparison {
    /// Results of the points.
    pub measured: Vec<PointResult>,
    /// The last line of the output.
    pub summary: SqlSummary,
}

/// The headline figures. Each ratio is the median of all turns.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct SqlSummary {
    /// Throughput of transactions, relative to payments that the databases prepare and commit without a
    /// coordinator, 16 in flight.
    pub ratio_prepared_16: f64,
    /// Like `ratio_prepared_16`, with 64 in flight.
    pub ratio_prepared_64: f64,
    /// Throughput of transactions, relative to payments in plain SQL transactions, 16 in flight.
    pub ratio_plain_16: f64,
    /// Like `ratio_plain_16`, with 64 in flight.
    pub ratio_plain_64: f64,
    /// Median latency of a single transaction, relative to two concurrent plain SQL transactions, one at each
    /// bank.
    pub ratio_latency_1: f64,
    /// Forced writes of a database for each promise.
    pub forced_writes_per_promise: f64,
    /// The distribution of each ratio over the turns.
    pub spread: SqlRatios,
    /// CPU steal as a share of the demanded CPU time.
    pub stolen_share: Option<f64>,
}

/// The ratios of [`SqlSummary`] with their spread.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "`SqlSummary` documents these fields")]
pub struct SqlRatios {
    pub ratio_prepared_16: Ratio,
    pub ratio_prepared_64: Ratio,
    pub ratio_plain_16: Ratio,
    pub ratio_plain_64: Ratio,
    pub ratio_latency_1: Ratio,
}

/// The comparison failed.
#[derive(Debug, Error)]
pub enum SqlComparisonError {
    /// A cluster failed.
    #[error(transparent)]
    Testbed(#[from] TestbedError),
    /// The forced writes of promises cannot be counted.
    #[error("cannot count the forced writes of promises: {0}")]
    PromiseWrites(BoxError),
}

/// Counts the forced writes of promises, then measures the three modes at each concurrency. `progress`
/// receives progress messages.
pub async fn measure(
    settings: &ClusterSettings,
    plan: &Plan,
    progress: impl Fn(&str),
) -> Result<SqlComparison, SqlComparisonError> {
    let begun = CpuTime::now();
    progress("forced writes of promises");
    let counted = count_promise_writes(settings).await;
    let forced_writes_per_promise = counted.map_err(SqlComparisonError::PromiseWrites)?;
    let turns = plan.turns.count * plan.groups.get();
    let point = async |in_flight| {
        let mut point = Point::new(Pace::InFlight(in_flight));
        point.modes = vec![PaymentMode::Baseline, PaymentMode::Prepared, PaymentMode::Unanimo];
        progress(&point.to_string());
        MeasuredPoint::measure(settings, point, turns, plan.turns.duration).await
    };
    let [one, sixteen, sixty_four] = [point(1).await?, point(16).await?, point(64).await?];
    let per_second = |slice: &Slice| slice.per_second;
    let spread = SqlRatios {
        ratio_prepared_16: sixteen.ratio_to(PaymentMode::Prepared, per_second),
        ratio_prepared_64: sixty_four.ratio_to(PaymentMode::Prepared, per_second),
        ratio_plain_16: sixteen.ratio_to(PaymentMode::Baseline, per_second),
        ratio_plain_64: sixty_four.ratio_to(PaymentMode::Baseline, per_second),
        ratio_latency_1: one.ratio_to(PaymentMode::Baseline, Slice::median_us),
    };
    let processors = CpuTime::now().zip(begun);
    Ok(SqlComparison {
        measured: [one, sixteen, sixty_four].map(MeasuredPoint::into_result).into(),
        summary: SqlSummary {
            ratio_prepared_16: spread.ratio_prepared_16.median,
            ratio_prepared_64: spread.ratio_prepared_64.median,
            ratio_plain_16: spread.ratio_plain_16.median,
            ratio_plain_64: spread.ratio_plain_64.median,
            ratio_latency_1: spread.ratio_latency_1.median,
            forced_writes_per_promise,
            spread,
            stolen_share: processors.map(|(now, begun)| now.stolen_since(begun)),
        },
    })
}

/// The slices of each mode at a point, turn by turn.
struct MeasuredPoint {
    point: Point,
    slices: BTreeMap<PaymentMode, Vec<Slice>>,
}

impl MeasuredPoint {
    async fn measure(
        settings: &ClusterSettings,
        point: Point,
        turns: usize,
        duration: Duration,
    ) -> Result<Self, TestbedError> {
        let (pace, mut modes) = (point.pace, point.modes.clone());
        let slices = with_testbed(settings, point.size, point.hot, async |testbed| {
            let mut slices: BTreeMap<PaymentMode, Vec<Slice>> = BTreeMap::new();
            for _ in 0..turns {
                for &mode in &modes {
                    let slice = testbed.slice(mode, pace, duration).await?;
                    slices.entry(mode).or_default().push(slice);
                }
                // The order alternates, so that a machine that slows down favours no mode.
                modes.reverse();
            }
            Ok(slices)
        });
        Ok(Self {
            slices: slices.await?,
            point,
        })
    }

    /// The ratio of transactions to another mode, over all turns.
    fn ratio_to(&self, other: PaymentMode, of: impl Fn(&Slice) -> f64) -> Ratio {
        let turns = self.slices[&PaymentMode::Unanimo]
            .iter()
            .zip(&self.slices[&other]);
        Ratio::of(turns.map(|(transactions, other)| of(transactions) / of(other)))
    }

    fn into_result(self) -> PointResult {
        let figures = |(mode, slices): (PaymentMode, Vec<Slice>)| (mode, Figures::of(&slices));
        PointResult {
            point: self.point,
            modes: self.slices.into_iter().map(figures).collect(),
        }
    }
}

impl SqlComparison {
    /// One JSON object per line. The last one is the summary.
    pub fn to_json_lines(&self) -> serde_json::Result<String> {
        let mut lines = point_lines(&self.measured)?;
        lines.push(serde_json::to_string(&self.summary)?);
        Ok(lines.join("\n"))
    }
}

impl fmt::Display for SqlComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_points(f, &self.measured)?;
        let (summary, spread) = (&self.summary, &self.summary.spread);
        writeln!(
            f,
            "transactions relative to the same SQL without a coordinator, turn by turn"
        )?;
        write_ratios(
            f,
            [
                ("prepared, 16 in flight", spread.ratio_prepared_16),
                ("prepared, 64 in flight", spread.ratio_prepared_64),
                ("plain, 16 in flight", spread.ratio_plain_16),
                ("plain, 64 in flight", spread.ratio_plain_64),
                ("latency, 1 in flight", spread.ratio_latency_1),
            ],
        )?;
        write!(
            f,
            "\nforced writes of a database for each promise: {:.3}",
            summary.forced_writes_per_promise
        )
    }
}
