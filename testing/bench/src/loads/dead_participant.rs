//! What a dead bank does to the transactions that do not name it.
//!
//! Half of the payments go from the first bank to the second. The others, the *bystanders*, go from the second
//! to the third, and use other accounts. Both arrive in an open loop: first while all banks run, and then while
//! the first one is killed. At the end it is restarted, so that the audit covers it.

use std::time::Duration;

use bank_transfer::BoxError;
use hdrhistogram::Histogram;
use tokio::time::{Instant, sleep_until};

use super::row::{Figure, label, quantile_ms};
use crate::bank::tables::ACCOUNTS;
use crate::cluster::testbed::{Testbed, with_testbed};
use crate::cluster::world::Role;
use crate::load::{AccountRange, Calls, Payer};
use crate::{ClusterSettings, Pace, PaymentMode, Size};

/// Maximum payments a second in each half.
const MAX_RATE: f64 = 60.0;
/// Time under load before the kill, so that it interrupts transactions.
const LEAD_TIME: Duration = Duration::from_secs(1);
const SIZE: Size = Size {
    members: 3,
    ..Size::USUAL
};
const VICTIM: Role = Role::Bank(0);

/// Measures each mode for `duration` with all banks, and as long without the first one.
pub(super) async fn measure(
    settings: &ClusterSettings,
    modes: &[PaymentMode],
    timeout: Duration,
    duration: Duration,
) -> Result<Vec<Figure>, BoxError> {
    with_testbed(settings, SIZE, async |testbed| {
        testbed.payer.timeout = timeout;
        let mut figures = Vec::new();
        for &mode in modes {
            // Also opens the connections, and waits until a restarted bank commits again.
            let sustained = testbed
                .slice(mode, Pace::InFlight(4), LEAD_TIME)
                .await?
                .per_second;
            // A slow machine gets a lower rate, because an overload would hide what the dead bank does.
            let rate = (sustained / 4.0).ceil().min(MAX_RATE);
            let (_, usual, usual_latencies) = run(testbed, mode, rate, duration, false).await?;
            let (naming, beside, latencies) = run(testbed, mode, rate, duration, true).await?;
            let name = |figure| format!("{}, beside the dead bank: {figure}", label(mode));
            let (p99, usual_p99) = (quantile_ms(&latencies, 0.99), quantile_ms(&usual_latencies, 0.99));
            let (commits, aborts) = (beside.committed.len() as f64, beside.failed() as f64);
            figures.extend([
                Figure::once(name("share of aborts"), aborts / (commits + aborts))
                    .with("per_second", rate)
                    .with("commits", commits)
                    .with("aborts", aborts)
                    .with("usual_aborts", usual.failed() as f64)
                    .with("commits_naming_it", naming.committed.len() as f64)
                    .with("aborts_naming_it", naming.failed() as f64),
                Figure::once(name("p99 over the usual"), p99 / usual_p99)
                    .with("p50_ms", quantile_ms(&latencies, 0.5))
                    .with("p99_ms", p99)
                    .with("usual_p50_ms", quantile_ms(&usual_latencies, 0.5))
                    .with("usual_p99_ms", usual_p99),
            ]);
        }
        Ok(figures)
    })
    .await
}

/// Returns the payments that name the first bank, the bystanders, and the latencies of all bystanders,
/// committed or not.
async fn run(
    testbed: &mut Testbed<'_>,
    mode: PaymentMode,
    rate: f64,
    duration: Duration,
    kills: bool,
) -> Result<(Calls, Calls, Histogram<u64>), BoxError> {
    let [naming, bystander] = [0, 1].map(|half: u32| Payer {
        banks: testbed.payer.banks[half as usize..][..2].to_vec(),
        accounts: AccountRange {
            first: half * ACCOUNTS / 2,
            count: ACCOUNTS / 2,
            hot: false,
        },
        ..testbed.payer.clone()
    });
    let from = Instant::now() + LEAD_TIME;
    let until = from + duration;
    let pay = async |payer| Ok::<_, BoxError>(Pace::PerSecond(rate).pay(payer, mode, until).await?);
    let cluster = &mut testbed.world.cluster;
    let outage = async {
        if kills {
            sleep_until(from).await;
            cluster.kill_together(&[VICTIM])?;
        }
        Ok(())
    };
    let (named, beside, ()) = tokio::try_join!(pay(&naming), pay(&bystander), outage)?;
    if kills {
        cluster.start(VICTIM)?;
        testbed.wait_until_serving(VICTIM).await?;
    }
    testbed.audit.count(&naming, &named);
    testbed.audit.count(&bystander, &beside);
    let latencies = beside.latencies(from, until) + beside.failure_latencies(bystander.timeout);
    Ok((named, beside, latencies))
}
