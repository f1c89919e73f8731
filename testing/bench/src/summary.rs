//! The headline figures.

use serde::Serialize;

use crate::experiments::interleaving::ten_over_two;
use crate::experiments::leader_kill::LeaderKills;
use crate::experiments::single_transaction::over_floor;
use crate::experiments::tls_cost::TlsCost;
use crate::figures::median;
use crate::{Figures, Floor, MembersTurn, Pace, PaymentMode, PointResult, SingleTransactionTurn, Size};

/// The last line of the output of `--json`. Figures that were not measured are `null`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Summary {
    /// Throughput of transactions, relative to plain calls, 256 in flight.
    pub ratio_throughput_256: Option<f64>,
    /// Median latency of a single transaction, relative to two forced writes and three calls, median of all
    /// turns.
    pub ratio_latency_1: Option<f64>,
    /// Raft entries for each transaction, 256 in flight.
    pub raft_entries_per_commit_256: Option<f64>,
    /// Forced writes of all processes for each transaction, 256 in flight.
    pub fsyncs_per_commit_256: Option<f64>,
    /// CPU seconds of all processes for 100,000 transactions, 256 in flight.
    pub cpu_seconds_per_100k_256: Option<f64>,
    /// Median latency with ten members, relative to two members, 16 in flight, median of all turns.
    pub ratio_latency_10_members: Option<f64>,
    /// Throughput with TLS, relative to plain text, 256 in flight, median of all turns.
    pub ratio_tls_throughput_256: Option<f64>,
    /// Median latency of a single transaction with TLS, relative to plain text, median of all turns.
    pub ratio_tls_latency_1: Option<f64>,
    /// The distribution of both TLS ratios over the turns.
    pub spread: Option<TlsCost>,
    /// 99th percentile of latency, relative to the median, 64 in flight.
    pub p99_over_p50_64: Option<f64>,
    /// Transactions a second, 256 in flight.
    pub transfers_per_second_256: Option<f64>,
    /// Plain payments a second, 256 in flight.
    pub baseline_per_second_256: Option<f64>,
    /// The highest transaction latency around a leader kill, minus the election time.
    pub longest_beyond_election_ms: Option<f64>,
    /// The hardware floor, medians of all turns.
    pub floor_us: Floor,
    /// CPU steal as a share of the demanded CPU time. A high value makes the figures unreliable, especially
    /// those measured with one payment in flight.
    pub stolen_share: Option<f64>,
}

impl Summary {
    pub(crate) fn of(
        measured: &[PointResult],
        alone: &[SingleTransactionTurn],
        members: &[MembersTurn],
        tls: Option<TlsCost>,
        kills: Option<&LeaderKills>,
        stolen_share: Option<f64>,
    ) -> Self {
        let figures = |mode, in_flight, members| find(measured, mode, in_flight, members);
        let unanimo = |in_flight| figures(PaymentMode::Unanimo, in_flight, 2);
        let baseline_256 = figures(PaymentMode::Baseline, 256, 2).map(|figures| figures.per_second);
        let transfers_256 = unanimo(256).map(|figures| figures.per_second);
        let p50 = |figures: &Figures| figures.latency_us.p50;
        Self {
            ratio_throughput_256: ratio(transfers_256, baseline_256),
            ratio_latency_1: (!alone.is_empty()).then(|| over_floor(alone)),
            raft_entries_per_commit_256: unanimo(256).map(|figures| figures.raft_entries),
            fsyncs_per_commit_256: unanimo(256).map(|figures| figures.syncs),
            cpu_seconds_per_100k_256: unanimo(256).map(|figures| figures.cpu_seconds_per_1000("") * 100.0),
            ratio_latency_10_members: (!members.is_empty()).then(|| ten_over_two(members)),
            ratio_tls_throughput_256: tls.map(|tls| tls.ratio_tls_throughput_256.median),
            ratio_tls_latency_1: tls.map(|tls| tls.ratio_tls_latency_1.median),
            spread: tls,
            p99_over_p50_64: unanimo(64).map(|figures| figures.latency_us.p99 / p50(figures)),
            transfers_per_second_256: transfers_256,
            baseline_per_second_256: baseline_256,
            longest_beyond_election_ms: kills.and_then(LeaderKills::longest_beyond_election_ms),
            floor_us: Floor {
                fdatasync: median(alone.iter().map(|turn| turn.floor.fdatasync)),
                echo: median(alone.iter().map(|turn| turn.floor.echo)),
            },
            stolen_share,
        }
    }
}

fn ratio(of: Option<f64>, to: Option<f64>) -> Option<f64> {
    Some(of? / to?)
}

/// The figures of a mode at the point that has the given `in_flight` and `members`, three coordinators and no
/// hot account.
pub(crate) fn find(
    measured: &[PointResult],
    mode: PaymentMode,
    in_flight: usize,
    members: u16,
) -> Option<&Figures> {
    let point = measured.iter().find(|measured| {
        let point = &measured.point;
        let size = Size {
            members,
            ..Size::USUAL
        };
        point.pace == Pace::InFlight(in_flight) && point.size == size && !point.hot
    });
    point?.modes.get(&mode)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Cost, Latency, Point, Ratio};

    fn figures(per_second: f64, p50: f64) -> Figures {
        let cost = Cost {
            cpu_seconds_per_1000: 0.2,
            syncs: 0.1,
            resident_mib: 1.0,
        };
        Figures {
            committed: 10,
            refused: 0,
            per_second,
            latency_us: Latency {
                p50,
                p99: p50 * 4.0,
                p999: p50 * 5.0,
                max: p50 * 9.0,
            },
            raft_entries: 0.5,
            syncs: 0.3,
            written_bytes: None,
            processes: BTreeMap::from([("bank-00".to_owned(), cost), ("load".to_owned(), cost)]),
        }
    }

    fn measured(in_flight: usize, members: u16, per_second: f64, p50: f64) -> PointResult {
        let mut point = Point::new(Pace::InFlight(in_flight));
        point.size.members = members;
        PointResult {
            point,
            modes: BTreeMap::from([
                (PaymentMode::Baseline, figures(per_second * 2.0, p50 / 2.0)),
                (PaymentMode::Unanimo, figures(per_second, p50)),
            ]),
        }
    }

    const ALONE: SingleTransactionTurn = SingleTransactionTurn {
        floor: Floor {
            fdatasync: 100.0,
            echo: 50.0,
        },
        transaction: 700.0,
    };

    #[test]
    fn ratios_are_computed_from_the_right_points() {
        let all = [
            measured(64, 2, 5000.0, 9000.0),
            measured(256, 2, 6000.0, 30_000.0),
        ];
        let members = MembersTurn {
            two: 3000.0,
            ten: 6000.0,
        };
        let tls = TlsCost {
            ratio_tls_throughput_256: Ratio::of([0.9, 0.95, 1.0].into_iter()),
            ratio_tls_latency_1: Ratio::of([1.0, 1.1, 1.2].into_iter()),
        };
        let summary = Summary::of(&all, &[ALONE], &[members], Some(tls), None, Some(0.25));
        assert_eq!(summary.stolen_share, Some(0.25));
        assert_eq!(summary.ratio_tls_throughput_256, Some(0.95));
        assert_eq!(summary.ratio_tls_latency_1, Some(1.1));
        assert_eq!(summary.spread, Some(tls));
        assert_eq!(summary.ratio_throughput_256, Some(0.5));
        assert_eq!(summary.ratio_latency_1, Some(2.0));
        assert_eq!(summary.ratio_latency_10_members, Some(2.0));
        assert_eq!(summary.p99_over_p50_64, Some(4.0));
        assert_eq!(summary.cpu_seconds_per_100k_256, Some(40.0));
        assert_eq!(summary.transfers_per_second_256, Some(6000.0));
        assert_eq!(summary.baseline_per_second_256, Some(12_000.0));
    }

    #[test]
    fn figures_without_a_measurement_are_null() {
        let summary = Summary::of(&[measured(1, 2, 900.0, 700.0)], &[ALONE], &[], None, None, None);
        assert_eq!(summary.ratio_throughput_256, None);
        assert_eq!(summary.ratio_latency_10_members, None);
        let text = serde_json::to_value(&summary).unwrap();
        assert_eq!(text.get("ratio_throughput_256"), Some(&serde_json::Value::Null));
        assert_eq!(text["floor_us"]["echo"], 50.0);
    }
}
