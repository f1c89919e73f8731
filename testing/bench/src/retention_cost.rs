//! Measures the cost of many retained decisions in memory, throughput and restart time.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use crate::cluster::testbed::{Problem, Testbed, TestbedError, with_testbed};
use crate::cluster::world::{ClusterSettings, Role, Size};
use crate::experiments::interleaving::measure_interleaved;
use crate::load::{Pace, PaymentMode};
use crate::{Figures, Turns};

/// Load while throughput is measured.
const MEASURED: Pace = Pace::InFlight(256);
/// Load while decisions accumulate.
const FILLING: Pace = Pace::InFlight(1024);
/// Interval between checks of the number of decisions.
const FILLING_SLICE: Duration = Duration::from_secs(5);

/// The cost of many retained decisions.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RetentionCost {
    /// Number of retained decisions.
    pub decisions: u64,
    /// Additional memory of the largest coordinator, compared with that of a new cluster.
    pub added_mib: f64,
    /// Transactions a second.
    pub per_second: f64,
    /// Transactions a second of a new cluster, measured alternately with the cluster that retains the
    /// decisions.
    pub per_second_new: f64,
    /// Time until a restarted follower has caught up, in seconds.
    pub restart_seconds: f64,
}

/// Runs transactions until this many decisions are retained, and compares that cluster with a new one.
pub async fn measure(
    settings: &ClusterSettings,
    decisions: u64,
    turns: Turns,
    progress: impl Fn(&str),
) -> Result<RetentionCost, TestbedError> {
    with_testbed(settings, Size::USUAL, false, async |full| {
        let mut retained = 0;
        while retained < decisions {
            progress(&format!("{retained} decisions are retained"));
            retained += full
                .slice(PaymentMode::Unanimo, FILLING, FILLING_SLICE)
                .await?
                .committed;
        }
        // Measured alternately, because the machine's speed may have changed while decisions accumulated.
        let compared = with_testbed(settings, Size::USUAL, false, async |new| {
            measure_interleaved(new, full, MEASURED, turns).await
        });
        let (new, filled) = compared.await.map_err(Box::new)?;
        let (new, filled) = (Figures::of(&new), Figures::of(&filled));
        Ok(RetentionCost {
            decisions: retained + filled.committed,
            added_mib: filled.coordinator_mib() - new.coordinator_mib(),
            per_second: filled.per_second,
            per_second_new: new.per_second,
            restart_seconds: restart(full).await?.as_secs_f64(),
        })
    })
    .await
}

/// Kills and restarts a follower, and waits until it has caught up.
async fn restart(testbed: &mut Testbed<'_>) -> Result<Duration, Problem> {
    let leader = testbed.observer.wait_for_leader().await?;
    let follower = if leader.node == 1 { 2 } else { 1 };
    let role = Role::Coordinator(follower);
    testbed.world.cluster.kill(role)?;
    let started = Instant::now();
    testbed.world.cluster.start(role)?;
    testbed
        .observer
        .wait_until_applied(follower, leader.applied_index)
        .await?;
    Ok(started.elapsed())
}

impl fmt::Display for RetentionCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} decisions are retained", self.decisions)?;
        writeln!(
            f,
            "  {:.0} MiB more memory in the largest coordinator than in a new one",
            self.added_mib
        )?;
        writeln!(
            f,
            "  {:.0} transactions a second (new cluster: {:.0})",
            self.per_second, self.per_second_new
        )?;
        write!(
            f,
            "  {:.1} s until a restarted follower has caught up",
            self.restart_seconds
        )
    }
}
