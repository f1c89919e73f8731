//! Failover as clients see it: the leader is killed under load.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use crate::cluster::testbed::{Problem, Testbed, TestbedError, with_testbed};
use crate::cluster::world::{ClusterSettings, Role, Size};
use crate::load::{Call, Pace, PaymentMode};

/// Payments in flight.
const IN_FLIGHT: usize = 64;
/// Interval between kills. An election takes less than a second, and the old leader needs time to catch up.
const KILL_INTERVAL: Duration = Duration::from_secs(4);
/// Time under load before the first kill.
const WARM_UP: Duration = Duration::from_secs(1);
/// The part of the run that is charted: the first kill and the recovery.
const CHART_SPAN: Duration = Duration::from_secs(3);
/// Resolution of the chart.
const STEP: Duration = Duration::from_millis(50);

/// The effect of several leader kills.
#[derive(Clone, Debug, Serialize)]
pub struct LeaderKills {
    /// One entry for each kill.
    pub kills: Vec<Kill>,
    /// Payments that failed because of the kills.
    pub refused: u64,
    /// Throughput over time, for the chart: pairs of an interval's start, in seconds, and the payments a
    /// second in that interval.
    #[serde(skip)]
    pub rate: Vec<(f64, f64)>,
}

/// The effect of one leader kill.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Kill {
    /// Time of the kill, in seconds from the start.
    pub at_seconds: f64,
    /// Time until another node accepted transactions.
    pub election_ms: f64,
    /// The longest interval without a payment, up to the next kill.
    pub without_commits_ms: f64,
    /// The highest latency of a payment that ended between this kill and the next one.
    pub longest_latency_ms: f64,
}

impl LeaderKills {
    /// The highest latency minus the election time, for the kill where that difference is largest.
    pub fn longest_beyond_election_ms(&self) -> Option<f64> {
        let beyond = self
            .kills
            .iter()
            .map(|kill| kill.longest_latency_ms - kill.election_ms);
        beyond.max_by(f64::total_cmp)
    }
}

/// When the leader was killed, and when the next leader became ready.
struct Outage {
    at: Instant,
    over: Instant,
}

/// Kills the leader several times under load, and restarts it each time.
pub(crate) async fn measure(settings: &ClusterSettings, kills: u32) -> Result<LeaderKills, TestbedError> {
    with_testbed(settings, Size::USUAL, false, async |testbed| {
        let started = Instant::now();
        let until = started + WARM_UP + KILL_INTERVAL * kills;
        let payer = testbed.payer.clone();
        let load = async {
            let calls = Pace::InFlight(IN_FLIGHT)
                .pay(&payer, PaymentMode::Unanimo, until)
                .await;
            calls.map_err(Problem::from)
        };
        let (mut calls, outages) = tokio::try_join!(load, kill_leaders(testbed, started, kills))?;
        testbed.audit.count(&payer, &calls);
        calls.committed.sort_by_key(|call| call.ended);
        // A kill's interval ends at the next kill.
        let ends = outages
            .iter()
            .skip(1)
            .map(|outage| outage.at)
            .chain([Instant::now()]);
        let evaluated = outages
            .iter()
            .zip(ends)
            .map(|(outage, end)| evaluate_kill(outage, end, started, &calls.committed));
        Ok(LeaderKills {
            kills: evaluated.collect(),
            refused: calls.failed(),
            rate: rate(&calls.committed, started, started + CHART_SPAN),
        })
    })
    .await
}

async fn kill_leaders(
    testbed: &mut Testbed<'_>,
    started: Instant,
    kills: u32,
) -> Result<Vec<Outage>, Problem> {
    let mut outages = Vec::new();
    for kill in 0..kills {
        sleep_until(started + WARM_UP + KILL_INTERVAL * kill).await;
        let leader = testbed.observer.wait_for_leader().await?.node;
        let role = Role::Coordinator(leader);
        let at = Instant::now();
        testbed.world.cluster.kill(role)?;
        testbed.observer.wait_for_leader().await?;
        outages.push(Outage {
            at,
            over: Instant::now(),
        });
        testbed.world.cluster.start(role)?;
    }
    Ok(outages)
}

/// Evaluates the payments between a kill and `until`. The payments are sorted by end time.
fn evaluate_kill(outage: &Outage, until: Instant, started: Instant, committed: &[Call]) -> Kill {
    let milliseconds = |time: Duration| time.as_secs_f64() * 1000.0;
    let affected = committed
        .iter()
        .filter(|call| (outage.at..until).contains(&call.ended));
    let longest = affected.clone().map(|call| call.ended - call.began).max();
    let ends: Vec<Instant> = affected.map(|call| call.ended).collect();
    let gaps = std::iter::once(&outage.at)
        .chain(&ends)
        .zip(ends.iter().chain([&until]));
    let gap = gaps.map(|(from, until)| *until - *from).max();
    Kill {
        at_seconds: (outage.at - started).as_secs_f64(),
        election_ms: milliseconds(outage.over - outage.at),
        without_commits_ms: milliseconds(gap.unwrap_or_default()),
        longest_latency_ms: milliseconds(longest.unwrap_or_default()),
    }
}

fn rate(committed: &[Call], started: Instant, until: Instant) -> Vec<(f64, f64)> {
    let steps = (until - started).as_millis() / STEP.as_millis();
    let mut counts = vec![0_u32; steps as usize];
    for call in committed {
        let step = (call.ended - started).as_millis() / STEP.as_millis();
        if let Some(count) = counts.get_mut(step as usize) {
            *count += 1;
        }
    }
    let second = |step: usize| step as f64 * STEP.as_secs_f64();
    let rate = |(step, count): (usize, u32)| (second(step), f64::from(count) / STEP.as_secs_f64());
    counts.into_iter().enumerate().map(rate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_is_measured_by_the_longest_gap_and_the_longest_payment() {
        let started = Instant::now();
        let at = |ms| started + Duration::from_millis(ms);
        let call = |(began, ended)| Call {
            began: at(began),
            ended: at(ended),
        };
        // The first payment ended before the kill, the last one after the next kill.
        let committed: Vec<Call> = [(0, 990), (900, 1020), (950, 1720), (1720, 1730), (5100, 9000)]
            .map(call)
            .into();
        let mut steady: Vec<Call> = (1730..5000).step_by(10).map(|ms| call((ms, ms + 10))).collect();
        steady.extend(committed);
        steady.sort_by_key(|call| call.ended);
        let outage = Outage {
            at: at(1000),
            over: at(1600),
        };
        let kill = evaluate_kill(&outage, at(5000), started, &steady);
        assert_eq!(
            kill,
            Kill {
                at_seconds: 1.0,
                election_ms: 600.0,
                without_commits_ms: 700.0,
                longest_latency_ms: 770.0,
            }
        );
    }

    #[test]
    fn the_rate_counts_payments_by_their_end() {
        let started = Instant::now();
        let ended = |ms| Call {
            began: started,
            ended: started + Duration::from_millis(ms),
        };
        let committed = [ended(10), ended(49), ended(50), ended(500)];
        let until = started + Duration::from_millis(150);
        assert_eq!(
            rate(&committed, started, until),
            [(0.0, 40.0), (0.05, 20.0), (0.1, 0.0)]
        );
    }
}
