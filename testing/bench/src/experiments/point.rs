//! A point is one combination of load and cluster size. Its payment modes are measured alternately; a turn
//! measures each mode once.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::cluster::testbed::{TestbedError, with_testbed};
use crate::load::{Pace, PaymentMode};
use crate::{ClusterSettings, Figures, Size};

/// The parameters of one point.
#[derive(Clone, Debug, Serialize)]
pub struct Point {
    /// Closed or open loop.
    pub pace: Pace,
    /// Number of banks and of coordinators.
    #[serde(flatten)]
    pub size: Size,
    /// Whether every payment debits the same (hot) account at the first bank.
    pub hot: bool,
    /// The compared payment modes.
    #[serde(skip)]
    pub modes: Vec<PaymentMode>,
}

/// Number and length of turns.
#[derive(Clone, Copy, Debug)]
pub struct Turns {
    /// Number of turns: figures are medians over them.
    pub count: usize,
    /// Time for each mode in each turn.
    pub duration: Duration,
}

/// The results of a point.
#[derive(Clone, Debug)]
pub struct PointResult {
    /// The point that was measured.
    pub point: Point,
    /// The figures of each mode.
    pub modes: BTreeMap<PaymentMode, Figures>,
}

impl Point {
    /// A point that compares plain calls with transactions, between two banks.
    pub fn new(pace: Pace) -> Self {
        Self {
            pace,
            size: Size::USUAL,
            hot: false,
            modes: vec![PaymentMode::Baseline, PaymentMode::Unanimo],
        }
    }

    /// Measures the point on a cluster of its own.
    pub(crate) async fn measure(
        &self,
        settings: &ClusterSettings,
        turns: Turns,
    ) -> Result<PointResult, TestbedError> {
        with_testbed(settings, self.size, self.hot, async |testbed| {
            let mut slices = BTreeMap::new();
            for _ in 0..turns.count {
                for &mode in &self.modes {
                    let slice = testbed.slice(mode, self.pace, turns.duration).await?;
                    slices.entry(mode).or_insert_with(Vec::new).push(slice);
                }
            }
            let figures = |(mode, slices): (PaymentMode, Vec<_>)| (mode, Figures::of(&slices));
            Ok(PointResult {
                point: self.clone(),
                modes: slices.into_iter().map(figures).collect(),
            })
        })
        .await
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pace {
            Pace::InFlight(count) => write!(f, "{count} in flight")?,
            Pace::PerSecond(rate) => write!(f, "open loop, {rate} payments a second")?,
        }
        write!(f, ", {} members", self.size.members)?;
        if self.size.nodes != Size::USUAL.nodes {
            write!(f, ", {} coordinators", self.size.nodes)?;
        }
        if self.hot {
            write!(f, ", one hot account")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_has_a_readable_name() {
        let mut point = Point::new(Pace::InFlight(16));
        assert_eq!(point.to_string(), "16 in flight, 2 members");
        point.hot = true;
        point.pace = Pace::PerSecond(800.0);
        assert_eq!(
            point.to_string(),
            "open loop, 800 payments a second, 2 members, one hot account"
        );
    }
}
