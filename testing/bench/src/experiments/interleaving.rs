//! Measures two clusters alternately: a machine's speed changes within minutes, so only adjacent measurements
//! are comparable.

use serde::Serialize;

use crate::cluster::testbed::{Problem, Testbed, TestbedError, with_testbed};
use crate::figures::{Slice, median};
use crate::{ClusterSettings, Pace, PaymentMode, Size, Turns};

/// The load when ten members are compared with two.
const MEMBERS_LOAD: Pace = Pace::InFlight(16);

/// Median latencies of one turn with 16 transactions in flight, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct MembersTurn {
    /// With two members.
    pub two: f64,
    /// With ten members.
    pub ten: f64,
}

/// Alternates between a cluster whose transactions have two members and a cluster whose transactions have
/// ten.
pub(crate) async fn measure_members(
    settings: &ClusterSettings,
    turns: Turns,
) -> Result<Vec<MembersTurn>, TestbedError> {
    let size = |members| Size {
        members,
        ..Size::USUAL
    };
    with_testbed(settings, size(2), false, async |two| {
        let compared = with_testbed(settings, size(10), false, async |ten| {
            measure_interleaved(two, ten, MEMBERS_LOAD, turns).await
        });
        let (two, ten) = compared.await.map_err(Box::new)?;
        let turn = |(two, ten): (&Slice, &Slice)| MembersTurn {
            two: two.median_us(),
            ten: ten.median_us(),
        };
        Ok(two.iter().zip(&ten).map(turn).collect())
    })
    .await
}

/// Ratio of the latency with ten members to the latency with two, median of the turns.
pub(crate) fn ten_over_two(turns: &[MembersTurn]) -> f64 {
    median(turns.iter().map(|turn| turn.ten / turn.two))
}

/// Measures transactions on both clusters alternately.
pub(crate) async fn measure_interleaved(
    one: &mut Testbed<'_>,
    other: &mut Testbed<'_>,
    pace: Pace,
    turns: Turns,
) -> Result<(Vec<Slice>, Vec<Slice>), Problem> {
    let (mut ones, mut others) = (Vec::new(), Vec::new());
    for turn in 0..turns.count {
        // The order alternates, so that a machine that slows down favours neither cluster.
        if turn % 2 == 0 {
            ones.push(one.slice(PaymentMode::Unanimo, pace, turns.duration).await?);
        }
        others.push(other.slice(PaymentMode::Unanimo, pace, turns.duration).await?);
        if turn % 2 == 1 {
            ones.push(one.slice(PaymentMode::Unanimo, pace, turns.duration).await?);
        }
    }
    Ok((ones, others))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_members_are_compared_with_two_of_the_same_turn() {
        let turn = |two, ten| MembersTurn { two, ten };
        // These values distinguish the median of the ratios from the ratio of the medians, which is 2.5.
        let turns = [
            turn(4000.0, 8000.0),
            turn(4000.0, 10_000.0),
            turn(9000.0, 18_000.0),
        ];
        assert_eq!(ten_over_two(&turns), 2.0);
    }
}
