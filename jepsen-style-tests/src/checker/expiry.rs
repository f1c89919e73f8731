//! Checks the answer `Expired` against the retention.

use super::quiet::MS;
use super::{Case, Findings};
use crate::history::Tx;

/// Tolerance between successive clock readings on one machine.
const SLACK_MS: u64 = 1_000;

/// Checks that an `Expired` answer, given no later than `at` (Unix milliseconds), did not come too early.
///
/// The retention window of a finished transaction starts at the timestamp in its id, whichever node generated
/// the id. Comparing with real time is sound, because cluster time does not run ahead of it while at most one
/// clock is wrong.
pub(super) fn judge(
    tx: Tx,
    source: &str,
    at: Option<u64>,
    line: Option<u64>,
    case: &Case<'_>,
    findings: &mut Findings,
) {
    let (Some(at), Some(window)) = (at, case.evidence.retention_ms) else {
        findings.miss("the retention of nodes, or the time of the queries");
        return;
    };
    let age = at.saturating_sub(tx.0.timestamp().unix_ms());
    if age.saturating_add(SLACK_MS) >= window {
        findings.count("expired", 1);
        return;
    }
    let what = format!("{source} answers Expired for {tx}, {age} ms after its start");
    findings.violate("expired_too_early", what, line);
}

/// Converts a time of the history to Unix milliseconds.
pub(super) fn unix_ms(case: &Case<'_>, time_ns: u64) -> Option<u64> {
    Some(case.evidence.began_unix_ms?.saturating_add(time_ns / MS))
}
