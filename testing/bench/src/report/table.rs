//! The results as tables and as JSON lines.

use std::fmt;

use serde::Serialize;

use crate::ratio::write_ratios;
use crate::{
    Figures, LeaderKills, MembersTurn, PaymentMode, Point, PointResult, Results, SingleTransactionTurn,
    Summary,
};

/// One line of `--json`: the figures of one mode at one point.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    point: &'a Point,
    #[serde(rename = "way")]
    mode: PaymentMode,
    #[serde(flatten)]
    figures: &'a Figures,
}

/// The line of `--json` with results turn by turn.
#[derive(Serialize)]
struct TurnsLine<'a> {
    alone: &'a [SingleTransactionTurn],
    members: &'a [MembersTurn],
}

/// The line of `--json` about leader kills.
#[derive(Serialize)]
struct KillLine<'a> {
    leader_kills: &'a LeaderKills,
}

impl Results {
    /// One JSON object per line. The last one is the summary.
    pub fn to_json_lines(&self) -> serde_json::Result<String> {
        let mut lines = point_lines(&self.measured)?;
        lines.push(serde_json::to_string(&TurnsLine {
            alone: &self.alone,
            members: &self.members,
        })?);
        if let Some(leader_kills) = &self.kills {
            lines.push(serde_json::to_string(&KillLine { leader_kills })?);
        }
        lines.push(serde_json::to_string(&self.summary)?);
        Ok(lines.join("\n"))
    }
}

/// The JSON objects of all points.
pub(crate) fn point_lines(measured: &[PointResult]) -> serde_json::Result<Vec<String>> {
    let mut lines = Vec::new();
    for PointResult { point, modes } in measured {
        for (&mode, figures) in modes {
            lines.push(serde_json::to_string(&Line { point, mode, figures })?);
        }
    }
    Ok(lines)
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_points(f, &self.measured)?;
        if let Some(kills) = &self.kills {
            write_kills(f, kills)?;
        }
        write_summary(f, &self.summary)?;
        let Some(tls) = self.summary.spread else {
            return Ok(());
        };
        writeln!(f, "transactions with TLS over those in plain text, turn by turn")?;
        write_ratios(
            f,
            [
                ("rate, 256 in flight", tls.ratio_tls_throughput_256),
                ("latency, alone", tls.ratio_tls_latency_1),
            ],
        )
    }
}

/// Writes the figures of each mode at each point.
pub(crate) fn write_points(f: &mut fmt::Formatter<'_>, measured: &[PointResult]) -> fmt::Result {
    writeln!(
        f,
        "{:12} {:>9} {:>8} {:>8} {:>8} {:>8}   {:>6} {:>6}   {:>6} {:>6} {:>6}   {:>6} {:>5}",
        "",
        "a second",
        "p50 ms",
        "p99 ms",
        "p99.9",
        "max",
        "Raft",
        "syncs",
        "coord.",
        "banks",
        "load",
        "KiB",
        "MiB"
    )?;
    for PointResult { point, modes } in measured {
        writeln!(f, "{point}")?;
        for (mode, figures) in modes {
            write_figures(f, *mode, figures)?;
        }
    }
    writeln!(
        f,
        "For each payment: entries in Raft's log, forced writes, KiB written to the disk. For 1000 payments: CPU seconds of \
         the coordinators, the banks and the load. MiB: the largest coordinator's memory."
    )
}

fn write_figures(f: &mut fmt::Formatter<'_>, mode: PaymentMode, figures: &Figures) -> fmt::Result {
    let latency = figures.latency_us;
    let milliseconds = [latency.p50, latency.p99, latency.p999, latency.max].map(|us| us / 1000.0);
    let [p50, p99, p999, max] = milliseconds;
    let cpu = ["coordinator", "bank", "load"].map(|name| figures.cpu_seconds_per_1000(name));
    let [coordinators, banks, load] = cpu;
    let written = figures.written_bytes.unwrap_or(f64::NAN) / 1024.0;
    let resident = figures.coordinator_mib();
    write!(
        f,
        "  {:10} {:9.0} {p50:8.2} {p99:8.2} {p999:8.2} {max:8.2}   {:6.3} {:6.3}   {coordinators:6.3} {banks:6.3} \
         {load:6.3}   {written:6.2} {resident:5.0}",
        mode.name(),
        figures.per_second,
        figures.raft_entries,
        figures.syncs,
    )?;
    match figures.refused {
        0 => writeln!(f),
        refused => writeln!(f, "   {refused} refused"),
    }
}

fn write_kills(f: &mut fmt::Formatter<'_>, kills: &LeaderKills) -> fmt::Result {
    writeln!(
        f,
        "leader kills, 64 in flight, 2 members; {} refused",
        kills.refused
    )?;
    for kill in &kills.kills {
        writeln!(
            f,
            "  new leader ready after {:.0} ms, {:.0} ms without a commit, the longest transaction took {:.0} ms",
            kill.election_ms, kill.without_commits_ms, kill.longest_latency_ms
        )?;
    }
    Ok(())
}

fn write_summary(f: &mut fmt::Formatter<'_>, summary: &Summary) -> fmt::Result {
    let mut line = |name: &str, value: Option<f64>| match value {
        Some(value) => writeln!(f, "  {name:64} {value:9.3}"),
        None => Ok(()),
    };
    line("one forced write, in us", Some(summary.floor_us.fdatasync))?;
    line("one empty call, in us", Some(summary.floor_us.echo))?;
    line("CPU steal, share of the demanded time", summary.stolen_share)?;
    line(
        "256 in flight: transactions over plain payments a second",
        summary.ratio_throughput_256,
    )?;
    line(
        "1 in flight: median over two forced writes and three calls",
        summary.ratio_latency_1,
    )?;
    line(
        "256 in flight: forced writes for each transaction",
        summary.fsyncs_per_commit_256,
    )?;
    line(
        "16 in flight: median of 10 members over that of 2",
        summary.ratio_latency_10_members,
    )?;
    line(
        "256 in flight: transactions a second with TLS over plain text",
        summary.ratio_tls_throughput_256,
    )?;
    line(
        "1 in flight: median with TLS over plain text",
        summary.ratio_tls_latency_1,
    )?;
    line("64 in flight: p99 over the median", summary.p99_over_p50_64)?;
    line(
        "leader kill: longest transaction beyond the election, in ms",
        summary.longest_beyond_election_ms,
    )
}
