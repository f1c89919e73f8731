//! Measures the overhead of TLS by alternating transactions between two clusters: one with TLS, and one in
//! plain text.

use serde::Serialize;

use super::interleaving::measure_interleaved;
use crate::cluster::testbed::{TestbedError, with_testbed};
use crate::figures::Slice;
use crate::{ClusterSettings, Pace, Ratio, Size, Turns};

/// Transactions with TLS, relative to those in plain text.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct TlsCost {
    /// Transactions a second, 256 in flight.
    pub ratio_tls_throughput_256: Ratio,
    /// Median latency of a single transaction.
    pub ratio_tls_latency_1: Ratio,
}

/// Alternates between a TLS cluster and a plaintext cluster, with 1 and then 256 in flight.
pub(crate) async fn measure(settings: &ClusterSettings, turns: Turns) -> Result<TlsCost, TestbedError> {
    let [tls_settings, plain_settings] = [true, false].map(|tls| ClusterSettings {
        tls,
        ..settings.clone()
    });
    with_testbed(&tls_settings, Size::USUAL, false, async |with_tls| {
        let compared = with_testbed(&plain_settings, Size::USUAL, false, async |plain| {
            let alone = measure_interleaved(with_tls, plain, Pace::InFlight(1), turns).await?;
            let loaded = measure_interleaved(with_tls, plain, Pace::InFlight(256), turns).await?;
            Ok(TlsCost {
                ratio_tls_throughput_256: ratio(&loaded, |slice| slice.per_second),
                ratio_tls_latency_1: ratio(&alone, Slice::median_us),
            })
        });
        Ok(compared.await.map_err(Box::new)?)
    })
    .await
}

fn ratio((with_tls, plain): &(Vec<Slice>, Vec<Slice>), of: impl Fn(&Slice) -> f64) -> Ratio {
    Ratio::of(with_tls.iter().zip(plain).map(|(tls, plain)| of(tls) / of(plain)))
}
