//! Condenses a run to its verdict, its violations and its missing evidence.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::RunResult;
use super::format::{join_lines, verdict};
use super::operation::{Operation, count_outcomes};
use crate::checker::{Findings, Verdict};

/// The summary of a run, which `--json` prints in one line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// The conclusion of all checkers together.
    pub verdict: Verdict,
    /// Determines the random choices of the run's plan.
    pub seed: u64,
    /// The name of the workload that the clients ran.
    pub workload: String,
    /// Number of operations.
    pub operations: u64,
    /// Number of successful operations.
    pub ok: u64,
    /// Number of definite failures.
    pub fail: u64,
    /// Number of operations with an unknown outcome.
    pub info: u64,
    /// Number of injections that had an effect, by fault.
    pub faults: BTreeMap<String, u64>,
    /// Faults that had no effect, or that this machine does not support.
    pub faults_missing: Vec<String>,
    /// All violations.
    pub violations: Vec<ReportedViolation>,
    /// Missing evidence, and problems of the rig.
    pub missing: Vec<String>,
    /// Time in doubt at participants whose clocks were not changed. Absent if there is no such participant.
    pub in_doubt_ms: Option<Quantiles>,
    /// Time from the removal of a fault's cause to the next commit.
    pub recovery_ms: Option<Quantiles>,
    /// The path of `report.txt`.
    pub report: PathBuf,
    /// The command that repeats the plan.
    pub command: String,
}

/// A violation with its checker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedViolation {
    /// The name of the checker that found the violation.
    pub checker: String,
    /// The violated invariant.
    pub kind: String,
    /// The observation that violates the invariant.
    pub what: String,
    /// The line of the history that shows the violation, counted from 0.
    pub event: Option<u64>,
}

/// Quantiles of durations, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quantiles {
    /// 50th percentile.
    pub p50: u64,
    /// 99th percentile.
    pub p99: u64,
    /// The longest duration observed.
    pub max: u64,
}

impl Summary {
    pub(super) fn of(result: &RunResult, operations: &[Operation<'_>], report: PathBuf) -> Self {
        let [ok, fail, info] = count_outcomes(operations);
        let mut faults = BTreeMap::new();
        for fault in result.faults.iter().filter(|fault| fault.evidence.is_some()) {
            *faults.entry(fault.fault.clone()).or_default() += 1;
        }
        Self {
            verdict: result.verdict,
            seed: result.seed,
            workload: result.workload.clone(),
            operations: operations.len() as u64,
            ok,
            fail,
            info,
            faults,
            faults_missing: result.faults_missing.clone(),
            violations: result.findings.iter().flat_map(list_violations).collect(),
            missing: missing(result),
            in_doubt_ms: quantiles(&result.findings, "in-doubt"),
            recovery_ms: quantiles(&result.findings, "availability"),
            report,
            command: result.command.clone(),
        }
    }

    /// The lines that begin both the report and the text for the terminal.
    pub(super) fn overview(&self) -> Vec<String> {
        let Self {
            operations,
            ok,
            fail,
            info,
            ..
        } = self;
        let faults: Vec<String> = self
            .faults
            .iter()
            .map(|(name, count)| format!("{name} {count}"))
            .collect();
        let mut lines = vec![
            format!("{}: {}, seed {}", verdict(self.verdict), self.workload, self.seed),
            format!("  {operations} operations: {ok} ok, {fail} fail, {info} info"),
        ];
        if !faults.is_empty() {
            lines.push(format!("  faults: {}", faults.join(", ")));
        }
        for (what, times) in [("in doubt", self.in_doubt_ms), ("recovery", self.recovery_ms)] {
            if let Some(Quantiles { p50, p99, max }) = times {
                lines.push(format!("  {what}: p50 {p50} ms, p99 {p99} ms, maximum {max} ms"));
            }
        }
        lines.extend(
            self.faults_missing
                .iter()
                .map(|fault| format!("  did not happen: {fault}")),
        );
        lines.extend(self.missing.iter().map(|what| format!("  missing: {what}")));
        lines
    }
}

fn list_violations(findings: &Findings) -> Vec<ReportedViolation> {
    let reported = |violation: &crate::checker::Violation| ReportedViolation {
        checker: findings.checker.clone(),
        kind: violation.kind.clone(),
        what: violation.what.clone(),
        event: violation.event,
    };
    findings.violations.iter().map(reported).collect()
}

/// Problems of the rig and missing evidence, each prefixed with its source. Missing faults are not
/// included.
fn missing(result: &RunResult) -> Vec<String> {
    let checkers = result.findings.iter().flat_map(|findings| {
        let with_source = |what: &String| format!("{}: {what}", findings.checker);
        findings.missing.iter().map(with_source).collect::<Vec<_>>()
    });
    let harness = result
        .problems
        .iter()
        .map(|problem| format!("harness: {problem}"));
    harness.chain(checkers).collect()
}

/// The quantiles that a checker has counted.
fn quantiles(findings: &[Findings], checker: &str) -> Option<Quantiles> {
    let counted = &findings
        .iter()
        .find(|findings| findings.checker == checker)?
        .counted;
    Some(Quantiles {
        p50: *counted.get("ms p50")?,
        p99: *counted.get("ms p99")?,
        max: *counted.get("ms max")?,
    })
}

/// The text for the terminal.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = self.overview();
        for ReportedViolation {
            checker, kind, what, ..
        } in &self.violations
        {
            lines.push(format!("  violation: {kind} ({checker}): {what}"));
        }
        lines.push(format!("  report: {}", self.report.display()));
        lines.push(format!("  again:  {}", self.command));
        f.write_str(&join_lines(&lines))
    }
}
