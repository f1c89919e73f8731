//! More payments than the banks can take, in an open loop.
//!
//! Each operation takes time in its bank, so the capacity is small and the processors are not the limit. A
//! closed loop measures that capacity. Then the open loop offers a multiple of it. It is measured only after
//! one timeout, when the queues are as long as they get. Goodput counts the commits that a client has seen
//! before its timeout.
//!
//! The client library retries a refusal until the timeout, which hides when the refusal came. So a tenth of
//! the one-shot transactions are *probes*: direct calls to the leader, which are not retried. The calls of an
//! interactive transaction are never retried, so its probes are ordinary payments.

use std::time::Duration;

use bank_transfer::BoxError;
use tokio::time::{Instant, sleep_until};

use super::row::{Figure, label, quantile_ms};
use crate::cluster::testbed::{Testbed, with_testbed};
use crate::load::{DirectCalls, Payer};
use crate::{ClusterSettings, Pace, PaymentMode, Size};

/// Mean time of an operation. With 16 at a time, a bank takes at most 80 a second.
pub(super) const WORK_MS: u16 = 200;
/// The share of the offered payments that are probes.
const PROBES: f64 = 0.1;

/// Measures each mode for `duration` at each rate.
pub(super) async fn measure(
    settings: &ClusterSettings,
    modes: &[PaymentMode],
    timeout: Duration,
    duration: Duration,
) -> Result<Vec<Figure>, BoxError> {
    with_testbed(settings, Size::USUAL, async |testbed| {
        testbed.payer.timeout = timeout;
        // The first commits come only after a bank's work. Counting that time would understate the capacity.
        testbed.warm_up += Duration::from_millis(settings.adapter.work_ms.map_or(0, u64::from)) * 4;
        let mut figures = Vec::new();
        for &mode in modes {
            // Enough clients that no worker is idle, and too few for a wait that could time out.
            let capacity = testbed
                .slice(mode, Pace::InFlight(2 * settings.adapter.workers()), duration)
                .await?
                .per_second;
            for factor in [2.0, 10.0] {
                figures.extend(offer(testbed, mode, capacity, factor, duration).await?);
            }
        }
        Ok(figures)
    })
    .await
}

async fn offer(
    testbed: &mut Testbed<'_>,
    mode: PaymentMode,
    capacity: f64,
    factor: f64,
    duration: Duration,
) -> Result<[Figure; 2], BoxError> {
    let leader = testbed.wait_until_idle().await?.node;
    let payer = &testbed.payer;
    let prober = Payer {
        direct: Some(DirectCalls::grpc(testbed.world.cluster.address(leader), false)?),
        ..payer.clone()
    };
    let offered = capacity * factor;
    let from = Instant::now() + payer.timeout;
    let until = from + duration;
    let probe = |until| Pace::PerSecond(offered * PROBES).pay(&prober, mode, until);
    let measured_probes = async {
        sleep_until(from).await;
        probe(until).await
    };
    let payments = Pace::PerSecond(offered * (1.0 - PROBES)).pay(payer, mode, until);
    let (mut calls, early_probes, probes) = tokio::try_join!(payments, probe(from), measured_probes)?;
    let refusals = probes.failure_latencies(payer.timeout);
    calls.add(early_probes);
    calls.add(probes);
    testbed.audit.count(payer, &calls);

    let name = |figure| format!("{}, {factor} times the capacity: {figure}", label(mode));
    let (goodput, latencies) = (calls.per_second(from, until), calls.latencies(from, until));
    let late_refusal = quantile_ms(&refusals, 0.99) / 1000.0 / payer.timeout.as_secs_f64();
    Ok([
        Figure::once(name("goodput over the capacity"), goodput / capacity)
            .with("capacity", capacity)
            .with("goodput", goodput)
            .with("commits", calls.committed.len() as f64)
            .with("refusals", calls.refused.len() as f64)
            .with("timeouts", calls.unknown.len() as f64)
            .with("p50_ms", quantile_ms(&latencies, 0.5))
            .with("p99_ms", quantile_ms(&latencies, 0.99)),
        Figure::once(name("p99 of the first refusal over the timeout"), late_refusal)
            .with("failed_probes", refusals.len() as f64)
            .with("p50_ms", quantile_ms(&refusals, 0.5))
            .with("p99_ms", quantile_ms(&refusals, 0.99)),
    ])
}
