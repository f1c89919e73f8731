//! Counts the round trips that a transaction makes in sequence, until its effects can be read.
//!
//! Every link has a proxy: those of the client, between the nodes, to the banks, and to their databases. Single
//! payments are timed with and without a delay, and so is an empty call to a bank. The difference for the
//! payment, divided by that for the call, is the number of round trips.

use std::time::Duration;

use bank_transfer::BoxError;
use tokio::time::{Instant, sleep};

use super::row::{Figure, label};
use crate::cluster::testbed::{Testbed, with_testbed};
use crate::figures::median;
use crate::load::{Call, Calls};
use crate::wire::EchoRequest;
use crate::wire::probe_client::ProbeClient;
use crate::{ClusterSettings, Pace, PaymentMode, Ratio, Size};

/// The delay in each direction: long against a payment's own time, and short against Raft's timeouts.
const DELAY: Duration = Duration::from_millis(10);
/// Payments in each turn, with and without the delay.
const SAMPLES: usize = 5;
/// Pause before each payment, so that it does not queue behind the last messages of the previous one.
const PAUSE: Duration = Duration::from_millis(80);
const WARM_UP: Duration = Duration::from_millis(500);

/// Medians of one turn at one delay.
struct Times {
    payment_ms: f64,
    call_ms: f64,
}

pub(super) async fn measure(
    settings: &ClusterSettings,
    modes: &[PaymentMode],
    turns: usize,
) -> Result<Vec<Figure>, BoxError> {
    with_testbed(settings, Size::USUAL, async |testbed| {
        let without_key = modes.iter().map(|&mode| (mode, false));
        let mut figures = Vec::new();
        for (mode, has_key) in [(PaymentMode::Unanimo, true)].into_iter().chain(without_key) {
            testbed.payer.has_key = has_key;
            // Opens the pools' connections and prepares their statements, which would count as round trips.
            testbed.slice(mode, Pace::InFlight(16), WARM_UP).await?;
            let mut times = Vec::new();
            for _ in 0..turns {
                let delayed = time(testbed, mode, DELAY).await?;
                let direct = time(testbed, mode, Duration::ZERO).await?;
                times.push((delayed, direct));
            }
            let key = if has_key { " with a key" } else { "" };
            let name = format!("{}{key}: round trips in sequence", label(mode));
            let round_trip = median(
                times
                    .iter()
                    .map(|(delayed, direct)| delayed.call_ms - direct.call_ms),
            );
            let added = times
                .iter()
                .map(|(delayed, direct)| delayed.payment_ms - direct.payment_ms);
            let trips = Ratio::of(added.map(|added| added / round_trip));
            figures.push(
                Figure::new(name, trips)
                    .with("round_trip_ms", round_trip)
                    .with(
                        "delayed_ms",
                        median(times.iter().map(|(delayed, _)| delayed.payment_ms)),
                    )
                    .with(
                        "direct_ms",
                        median(times.iter().map(|(_, direct)| direct.payment_ms)),
                    ),
            );
        }
        Ok(figures)
    })
    .await
}

/// Times single payments and empty calls with this delay.
async fn time(testbed: &mut Testbed<'_>, mode: PaymentMode, delay: Duration) -> Result<Times, BoxError> {
    testbed.world.links.set_delay(delay);
    let mut probe = ProbeClient::new(testbed.payer.banks[0].1.clone());
    let (mut calls, mut echoes) = (Calls::default(), Vec::new());
    for _ in 0..SAMPLES {
        sleep(PAUSE).await;
        let sent = Instant::now();
        probe.echo(EchoRequest {}).await?;
        let began = Instant::now();
        echoes.push(began - sent);
        let paid = testbed.payer.pay(mode).await?;
        let ended = Instant::now();
        calls.record(paid, Call { began, ended });
    }
    testbed.audit.count(&testbed.payer, &calls);
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let payments = calls.committed.iter().map(|call| ms(call.ended - call.began));
    Ok(Times {
        payment_ms: median(payments),
        call_ms: median(echoes.into_iter().map(ms)),
    })
}
