//! Compares transactions through HTTP and JSON with unary gRPC calls, alternately on one cluster.

use std::fmt;

use bank_transfer::BoxError;
use serde::Serialize;

use crate::cluster::testbed::{Testbed, with_testbed};
use crate::figures::median;
use crate::load::DirectCalls;
use crate::ratio::write_ratios;
use crate::{ClusterSettings, Pace, PaymentMode, Ratio, Size, Turns};

const IN_FLIGHT: usize = 64;

/// The throughput through HTTP/1.1 and JSON, relative to unary gRPC calls.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct HttpCost {
    /// Each request has an idempotency key.
    pub with_key: Throughputs,
    /// Each request has an id. Without the key's log entry, the protocol's share of the cost is larger.
    pub with_id: Throughputs,
}

/// Transactions a second, as medians over the turns.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Throughputs {
    /// Through HTTP.
    pub http: f64,
    /// Through gRPC.
    pub grpc: f64,
    /// HTTP over gRPC, in the same turn.
    pub ratio: Ratio,
}

/// Measures both kinds of requests.
pub async fn measure(settings: &ClusterSettings, turns: Turns) -> Result<HttpCost, BoxError> {
    with_testbed(settings, Size::USUAL, async |testbed| {
        Ok(HttpCost {
            with_key: compare(testbed, true, turns).await?,
            with_id: compare(testbed, false, turns).await?,
        })
    })
    .await
}

async fn compare(testbed: &mut Testbed<'_>, has_key: bool, turns: Turns) -> Result<Throughputs, BoxError> {
    let leader = testbed.wait_until_idle().await?.node;
    let address = testbed.world.cluster.address(leader);
    let callers = [
        DirectCalls::http(address, has_key),
        DirectCalls::grpc(address, has_key)?,
    ];
    let mut pairs = vec![[0.0; 2]; turns.count];
    for (turn, pair) in pairs.iter_mut().enumerate() {
        // The order alternates, so that a machine that slows down favours neither protocol.
        for index in [turn % 2, 1 - turn % 2] {
            testbed.payer.direct = Some(callers[index].clone());
            let slice = testbed.slice(PaymentMode::Unanimo, Pace::InFlight(IN_FLIGHT), turns.duration);
            pair[index] = slice.await?.per_second;
        }
    }
    Ok(Throughputs {
        http: median(pairs.iter().map(|[http, _]| *http)),
        grpc: median(pairs.iter().map(|[_, grpc]| *grpc)),
        ratio: Ratio::of(pairs.iter().map(|[http, grpc]| http / grpc)),
    })
}

impl fmt::Display for HttpCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = [("with a key", self.with_key), ("with an id", self.with_id)];
        for (name, Throughputs { http, grpc, .. }) in rows {
            writeln!(
                f,
                "{name}: {http:.0} transactions a second through HTTP, {grpc:.0} through gRPC"
            )?;
        }
        writeln!(f, "HTTP over gRPC, {IN_FLIGHT} in flight:")?;
        write_ratios(f, rows.map(|(name, throughputs)| (name, throughputs.ratio)))
    }
}
