//! The whole run: all points in sequence, and the summary.

use std::num::NonZeroUsize;
use std::time::Duration;

use thiserror::Error;

use crate::cluster::testbed::TestbedError;
use crate::experiments::interleaving::measure_members;
use crate::experiments::leader_kill::{self, LeaderKills};
use crate::experiments::{single_transaction, tls_cost};
use crate::summary::find;
use crate::system::cpu_steal::CpuTime;
use crate::{
    ClusterSettings, Figures, MembersTurn, Pace, PaymentMode, Point, PointResult, SingleTransactionTurn,
    Size, Summary, Turns,
};

/// The plan of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The points to measure.
    pub points: Vec<Point>,
    /// Number and length of the turns at each point.
    pub turns: Turns,
    /// Whether to add an open-loop measurement, at half the throughput measured with 64 in flight.
    pub open_loop: bool,
    /// Number of groups into which the points are split. Each group starts by comparing single transactions
    /// with the hardware floor. This spreads that comparison over the run, because other load can disturb a
    /// machine for minutes.
    pub groups: NonZeroUsize,
    /// Whether each group also compares transactions of ten members with those of two.
    pub members: bool,
    /// Whether to compare transactions with TLS and in plain text.
    pub tls: bool,
    /// Number of leader kills.
    pub kills: u32,
}

/// All results.
#[derive(Clone, Debug)]
pub struct Results {
    /// Results of the points.
    pub measured: Vec<PointResult>,
    /// Latency of single transactions, turn by turn.
    pub alone: Vec<SingleTransactionTurn>,
    /// Latency with two and with ten members, turn by turn.
    pub members: Vec<MembersTurn>,
    /// The effect of leader kills.
    pub kills: Option<LeaderKills>,
    /// The headline figures of the run.
    pub summary: Summary,
}

/// A run failed.
#[derive(Debug, Error)]
pub enum RunError {
    /// A cluster failed.
    #[error(transparent)]
    Testbed(#[from] TestbedError),
    /// Payments were acknowledged without a forced write.
    #[error(
        "{mode:?} requested {syncs:.2} forced writes per payment at 1 in flight, expected at least 1; payments are not durable; run aborted"
    )]
    TooFewForcedWrites {
        /// The payment mode.
        mode: PaymentMode,
        /// Forced writes for each payment.
        syncs: f64,
    },
}

impl Plan {
    /// All points.
    pub fn full() -> Self {
        let in_flight = |count| Point::new(Pace::InFlight(count));
        let with_interactive = |point: Point| Point {
            modes: vec![
                PaymentMode::Baseline,
                PaymentMode::Unanimo,
                PaymentMode::Interactive,
            ],
            ..point
        };
        let with_members = |members| Point {
            size: Size {
                members,
                ..Size::USUAL
            },
            ..in_flight(16)
        };
        let five_coordinators = Point {
            size: Size {
                nodes: 5,
                ..Size::USUAL
            },
            modes: vec![PaymentMode::Unanimo],
            ..in_flight(64)
        };
        let hot = Point {
            hot: true,
            ..in_flight(64)
        };
        Self {
            points: vec![
                with_interactive(in_flight(1)),
                with_interactive(in_flight(16)),
                in_flight(64),
                hot,
                five_coordinators,
                with_interactive(in_flight(256)),
                in_flight(1024),
                with_members(3),
                with_members(5),
                with_members(10),
            ],
            turns: Turns {
                count: 5,
                duration: Duration::from_secs(2),
            },
            open_loop: true,
            groups: const { NonZeroUsize::new(3).unwrap() },
            members: true,
            tls: true,
            kills: 3,
        }
    }

    /// The most important points, within two minutes.
    pub fn quick() -> Self {
        let points = [1, 64, 256].map(|count| Point::new(Pace::InFlight(count)));
        Self {
            points: points.into(),
            turns: Turns {
                count: 5,
                duration: Duration::from_millis(700),
            },
            open_loop: false,
            groups: NonZeroUsize::MIN,
            members: false,
            tls: true,
            kills: 0,
        }
    }
}

/// Measures everything. `progress` receives progress messages.
pub async fn run(
    settings: &ClusterSettings,
    plan: &Plan,
    progress: impl Fn(&str),
) -> Result<Results, RunError> {
    let begun = CpuTime::now();
    let (mut alone, mut members, mut measured) = (Vec::new(), Vec::new(), Vec::new());
    for points in plan.points.chunks(plan.points.len().div_ceil(plan.groups.get())) {
        progress("1 in flight, with the hardware floor");
        alone.extend(single_transaction::measure(settings, plan.turns).await?);
        if plan.members {
            progress("16 in flight, alternating between 2 and 10 members");
            members.extend(measure_members(settings, plan.turns).await?);
        }
        for point in points {
            progress(&point.to_string());
            let point = point.measure(settings, plan.turns).await?;
            if point.point.pace == Pace::InFlight(1) {
                let mut modes = point.modes.iter();
                modes.try_for_each(|(&mode, figures)| check_forced(mode, figures))?;
            }
            measured.push(point);
        }
    }
    let half_rate = find(&measured, PaymentMode::Unanimo, 64, 2).map(|figures| figures.per_second / 2.0);
    if let Some(per_second) = half_rate.filter(|_| plan.open_loop) {
        let point = Point::new(Pace::PerSecond(per_second.round()));
        progress(&point.to_string());
        measured.push(point.measure(settings, plan.turns).await?);
    }
    let mut tls = None;
    if plan.tls {
        progress("1 and 256 in flight, alternating between TLS and plain text");
        tls = Some(tls_cost::measure(settings, plan.turns).await?);
    }
    let mut kills = None;
    if plan.kills > 0 {
        progress("killing the leader under load");
        kills = Some(leader_kill::measure(settings, plan.kills).await?);
    }
    let processors = CpuTime::now().zip(begun);
    let stolen_share = processors.map(|(now, begun)| now.stolen_since(begun));
    Ok(Results {
        summary: Summary::of(&measured, &alone, &members, tls, kills.as_ref(), stolen_share),
        measured,
        alone,
        members,
        kills,
    })
}

/// Checks that payments were acknowledged after forced writes. Applies only at 1 in flight, where group
/// commit has no effect.
fn check_forced(mode: PaymentMode, figures: &Figures) -> Result<(), RunError> {
    let syncs = figures.syncs;
    if syncs < 1.0 {
        return Err(RunError::TooFewForcedWrites { mode, syncs });
    }
    Ok(())
}
