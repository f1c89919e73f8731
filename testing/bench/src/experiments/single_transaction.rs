//! Latency of single transactions, compared with the hardware floor.

use serde::Serialize;

use crate::cluster::testbed::{Problem, Testbed, TestbedError, with_testbed};
use crate::figures::median;
use crate::floor::{time_echo, time_fdatasync};
use crate::{ClusterSettings, Floor, Pace, PaymentMode, Size, Turns};

/// The latencies of one turn, in microseconds. They are measured within the same few seconds, so a slow
/// machine affects both.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct SingleTransactionTurn {
    /// The hardware floor, measured directly before the transactions.
    pub floor: Floor,
    /// Median latency of the transactions.
    pub transaction: f64,
}

/// Starts a new cluster. Each turn measures the hardware floor, then transactions one at a time.
pub(crate) async fn measure(
    settings: &ClusterSettings,
    turns: Turns,
) -> Result<Vec<SingleTransactionTurn>, TestbedError> {
    with_testbed(settings, Size::USUAL, false, async |testbed| {
        let mut results = Vec::new();
        for _ in 0..turns.count {
            let floor = measure_floor(testbed).await?;
            let slice = testbed
                .slice(PaymentMode::Unanimo, Pace::InFlight(1), turns.duration)
                .await?;
            let transaction = slice.median_us();
            results.push(SingleTransactionTurn { floor, transaction });
        }
        Ok(results)
    })
    .await
}

/// Measures the floor. The cluster has to be idle.
async fn measure_floor(testbed: &Testbed<'_>) -> Result<Floor, Problem> {
    let (_, process) = &testbed.payer.banks[0];
    Ok(Floor {
        fdatasync: time_fdatasync(testbed.world.folder()).await?,
        echo: time_echo(process.clone()).await.map_err(Problem::Echo)?,
    })
}

/// Ratio of transaction latency to the hardware floor, median of the turns.
pub(crate) fn over_floor(turns: &[SingleTransactionTurn]) -> f64 {
    median(
        turns
            .iter()
            .map(|turn| turn.transaction / turn.floor.transaction_us()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_turn_is_compared_with_its_own_floor() {
        let turn = |each, transaction| SingleTransactionTurn {
            floor: Floor {
                fdatasync: each,
                echo: each,
            },
            transaction,
        };
        // These values distinguish the median of the ratios from the ratio of the medians, which is 1.8.
        let turns = [turn(100.0, 800.0), turn(100.0, 900.0), turn(800.0, 6000.0)];
        assert_eq!(over_floor(&turns), 1.6);
    }
}
