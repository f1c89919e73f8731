//! Measures a single point, for profiling and for A/B comparisons.

use std::fmt;
use std::time::Duration;

use bank_transfer::BoxError;
use serde::Serialize;

use crate::cluster::testbed::with_testbed;
use crate::{ClusterSettings, Figures, Pace, PaymentMode, Size};

/// A single point.
#[derive(Clone, Copy, Debug)]
pub struct SinglePoint {
    /// The payment mode.
    pub mode: PaymentMode,
    /// Payments in flight.
    pub in_flight: usize,
    /// Number of banks and of coordinators.
    pub size: Size,
    /// Whether every payment debits the same account at the first bank.
    pub hot: bool,
    /// Duration of the measurement.
    pub duration: Duration,
}

/// The result of measuring a [`SinglePoint`].
#[derive(Clone, Debug, Serialize)]
pub struct PointReport {
    /// Throughput, latency and resource use.
    pub figures: Figures,
    /// The name of the leader's process at the end of the measurement.
    pub leader: String,
}

/// Measures one point in a single slice.
pub async fn measure(settings: &ClusterSettings, one: SinglePoint) -> Result<PointReport, BoxError> {
    with_testbed(settings, one.size, async |testbed| {
        testbed.payer.accounts.hot = one.hot;
        let slice = testbed
            .slice(one.mode, Pace::InFlight(one.in_flight), one.duration)
            .await?;
        let leader = testbed.wait_until_idle().await?.node;
        Ok(PointReport {
            figures: Figures::of(&[slice]),
            leader: format!("coordinator-{leader}"),
        })
    })
    .await
}

impl fmt::Display for PointReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figures = &self.figures;
        let latency = figures.latency_us;
        writeln!(
            f,
            "{:.0} payments a second, {} made, {} refused",
            figures.per_second, figures.committed, figures.refused
        )?;
        writeln!(
            f,
            "p50 {:.0} us, p99 {:.0} us, p99.9 {:.0} us, max {:.0} us",
            latency.p50, latency.p99, latency.p999, latency.max
        )?;
        let written = figures.written_bytes.unwrap_or(f64::NAN) / 1024.0;
        writeln!(
            f,
            "for each payment: {:.3} Raft entries, {:.3} forced writes, {written:.2} KiB written",
            figures.raft_entries, figures.syncs
        )?;
        write!(f, "for 1000 payments:")?;
        for (name, cost) in &figures.processes {
            let leads = if *name == self.leader { " (leader)" } else { "" };
            write!(
                f,
                "\n  {name:<14} {:.4} CPU s, {:6.1} forced writes, {:5.0} MiB resident{leads}",
                cost.cpu_seconds_per_1000,
                cost.syncs * 1000.0,
                cost.resident_mib
            )?;
        }
        let total = figures.cpu_seconds_per_1000("");
        write!(f, "\n  {:<14} {total:.4} CPU s", "all")
    }
}
