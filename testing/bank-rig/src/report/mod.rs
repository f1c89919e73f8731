//! The result of a run.

mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use reference_bank::transfer::{SubmitOutcome, SubmittedTransfer};
use serde::Serialize;
use unanimo_coordinator::RaftConfig;
use unanimo_core::{AbortReason, Cause, Decision};

use crate::checks::Audit;
use crate::checks::in_doubt::{InDoubtSummary, InDoubtTimes};
use crate::cluster::faults::InjectedFaults;
use crate::quantiles::Quantiles;
use crate::workload::load::Load;

/// Maximum number of violations in the text; all are counted.
const MAX_VIOLATIONS_SHOWN: usize = 20;

/// The result of a run. `--json` prints it. Money is in cents, times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    /// The source of the transfers.
    pub input: String,
    /// The seed of generated transfers.
    pub seed: Option<u64>,
    /// Transfers in the input; for a time-limited load, the transfers submitted in that time.
    pub transfers: u64,
    /// Submitted transfers. Equals `transfers`, unless an unknown outcome ended the load early.
    pub submitted: u64,
    /// Committed transfers.
    pub committed: u64,
    /// Aborted transfers.
    pub aborted: u64,
    /// Aborted transfers by reason.
    pub aborted_by_reason: BTreeMap<String, u64>,
    /// Transfers that were aborted as `busy`, by cause.
    pub busy_by_obstacle: BTreeMap<String, u64>,
    /// Transfers refused before they were started.
    pub refused: u64,
    /// Transfers whose outcome the initiator did not receive.
    pub unknown: u64,
    /// Violations found by the audit.
    pub violations: u64,
    /// The first violations, as text.
    pub first_violations: Vec<String>,
    /// Transactions that were aborted after every member had prepared. Included in the violations.
    pub aborted_fully_prepared: u64,
    /// Transactions that the databases still had prepared at the end. Included in the violations.
    pub left_prepared: u64,
    /// Committed audits that ran during the transfers.
    pub audits: u64,
    /// Committed audits with a wrong or incomplete sum, and aborted audits with a recorded sum. Included in
    /// the violations.
    pub audits_wrong: u64,
    /// Aborted and refused audits: transfers were in flight, or a bank was unavailable.
    pub audits_refused: u64,
    /// Audits whose outcome the auditor did not receive.
    pub audits_unknown: u64,
    /// The sum of all balances before the transfers.
    pub total_before: u128,
    /// The sum of all balances after the transfers.
    pub total_after: u128,
    /// Number of leader kills.
    pub leader_kills: u64,
    /// Number of bank kills.
    pub participant_kills: u64,
    /// Banks with a database server.
    pub databases: u64,
    /// Number of kills of database servers.
    pub database_kills: u64,
    /// The longest time without a leader after a kill.
    pub without_leader_ms: f64,
    /// The configured election timeout of followers.
    pub election_timeout_ms: ElectionTimeout,
    /// Time from submission to the definite outcome.
    pub latency_ms: Quantiles,
    /// Time in doubt of the branches that were prepared when a leader was killed. Without a leader kill, the
    /// count is 0.
    pub in_doubt_ms: InDoubtSummary,
    /// Time in doubt of all branches.
    pub in_doubt_all_ms: InDoubtSummary,
    /// Committed and aborted transfers per second of the load.
    pub transfers_per_second: f64,
    /// Duration of the load, in seconds.
    pub load_seconds: f64,
}

/// Bounds of the randomised election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ElectionTimeout {
    /// Lower bound, in milliseconds.
    pub min: u64,
    /// Upper bound, in milliseconds.
    pub max: u64,
}

/// The input of a report.
#[derive(Debug)]
pub struct Findings {
    /// The source of the transfers.
    pub input: String,
    /// The seed of generated transfers.
    pub seed: Option<u64>,
    /// The number of transfers in the input.
    pub transfers: usize,
    /// The outcomes and latencies of the transfers.
    pub load: Load,
    /// The faults during the load.
    pub injected: InjectedFaults,
    /// How long branches were in doubt.
    pub in_doubt: InDoubtTimes,
    /// The result of the checks.
    pub audit: Audit,
    /// The number of banks with a database server.
    pub databases: usize,
}

impl Report {
    /// Sums up a run.
    pub fn new(findings: Findings) -> Self {
        let Findings {
            input,
            seed,
            transfers,
            load,
            injected,
            in_doubt,
            audit,
            databases,
        } = findings;
        let raft = RaftConfig::default();
        let count = |what: fn(&SubmitOutcome) -> bool| {
            load.submitted
                .iter()
                .filter(|submitted| what(&submitted.received))
                .count() as u64
        };
        let seconds = load.elapsed.as_secs_f64();
        let milliseconds = |time: Duration| time.as_secs_f64() * 1000.0;
        let longest = injected.without_leader.iter().copied().max().unwrap_or_default();
        Self {
            input,
            seed,
            transfers: transfers as u64,
            submitted: load.submitted.len() as u64,
            committed: count(|received| *received == SubmitOutcome::Decided(Decision::Commit)),
            aborted: count(|received| matches!(received, SubmitOutcome::Decided(Decision::Abort(_)))),
            aborted_by_reason: count_aborted(&load.submitted, |reason| Some(kind(reason))),
            busy_by_obstacle: count_aborted(&load.submitted, obstacle),
            refused: count(|received| matches!(received, SubmitOutcome::Refused(_))),
            unknown: count(|received| matches!(received, SubmitOutcome::Unknown(_))),
            violations: audit.violations.len() as u64,
            first_violations: audit
                .violations
                .iter()
                .take(MAX_VIOLATIONS_SHOWN)
                .map(ToString::to_string)
                .collect(),
            aborted_fully_prepared: audit.aborted_fully_prepared,
            left_prepared: audit.left_prepared,
            audits: audit.audits.committed,
            audits_wrong: audit.audits.wrong,
            audits_refused: audit.audits.refused,
            audits_unknown: audit.audits.unknown,
            total_before: audit.total_before,
            total_after: audit.total_after,
            leader_kills: injected.leader_kills,
            participant_kills: injected.participant_kills,
            databases: databases as u64,
            database_kills: injected.database_kills,
            without_leader_ms: rounded(milliseconds(longest)),
            election_timeout_ms: ElectionTimeout {
                min: raft.election_min_ms,
                max: raft.election_max_ms,
            },
            latency_ms: Quantiles::of(&load.latencies, 1000.0),
            in_doubt_ms: in_doubt.at_leader_deaths(),
            in_doubt_all_ms: in_doubt.all(),
            transfers_per_second: rounded(load.latencies.len() as f64 / seconds.max(0.001)),
            load_seconds: rounded(seconds),
        }
    }

    /// Whether every transfer was submitted and decided, no audit's outcome is unknown, and there are no
    /// violations.
    pub fn holds(&self) -> bool {
        let all_definite =
            self.unknown + self.audits_unknown + self.refused == 0 && self.submitted == self.transfers;
        all_definite && self.violations == 0 && self.total_before == self.total_after
    }
}

fn rounded(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}

/// Counts aborted transfers, grouped by the label that `name` gives their reason. Skips a transfer if `name`
/// returns `None`.
fn count_aborted(
    submitted: &[SubmittedTransfer],
    name: fn(&AbortReason) -> Option<String>,
) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for submitted in submitted {
        if let SubmitOutcome::Decided(Decision::Abort(reason)) = &submitted.received
            && let Some(name) = name(reason)
        {
            *counts.entry(name).or_default() += 1;
        }
    }
    counts
}

/// The cause of a `busy` abort. A retry may commit the transfer.
fn obstacle(reason: &AbortReason) -> Option<String> {
    match reason {
        AbortReason::VotedNo { reason, .. } => {
            let (_, obstacle) = reason.split_once(':').filter(|_| reason.cause() == Cause::Busy)?;
            Some(obstacle.trim().to_owned())
        }
        AbortReason::DeadlinePassed { .. } | AbortReason::Requested | AbortReason::Presumed => None,
    }
}

/// The kind of an abort, without its parameters. These texts are released keys of the JSON report.
fn kind(reason: &AbortReason) -> String {
    match reason {
        // A bank's reason starts with the kind, before a colon.
        AbortReason::VotedNo { reason, .. } => reason
            .split_once(':')
            .map_or(reason.text(), |(kind, _)| kind)
            .to_owned(),
        AbortReason::DeadlinePassed { .. } => "a vote came too late".to_owned(),
        AbortReason::Requested => "requested by the initiator".to_owned(),
        AbortReason::Presumed => "presumed".to_owned(),
    }
}

#[cfg(test)]
pub(crate) mod tests;
