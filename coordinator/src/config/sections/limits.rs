//! The section `[limits]` of the configuration file, and the limits on requests that follow from it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use unanimo_core::Limits;

use crate::config::findings::Findings;

/// Limits on the load of this node (R14). They can be changed without a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// Transactions that may be voting or deciding concurrently. Each is a task on the leader, with a few KiB
    /// and its operations. Transactions that wait for overdue votes count against this limit only when a
    /// member of the new transaction has overdue votes. The total never exceeds twice the limit. The same
    /// holds for `in_flight_mib`.
    pub in_flight: usize,
    /// The total size of the operations of voting transactions, in MiB. They are held in memory until the
    /// decision, and 10 000 requests of maximum size would take 30 GiB.
    pub in_flight_mib: usize,
    /// Decisions that may wait in memory for unreachable members, up to 1024 for each member. Further ones
    /// are redelivered from the table.
    pub completing: usize,
    /// Rate and burst of the interactive transactions that begin at this node. A transaction costs the
    /// cluster nothing until it calls a participant; the limit protects the participants.
    pub begins_per_second: u32,
    /// Maximum number of registered participants. Each takes up to 350 bytes in the table and in every
    /// snapshot. The entry is permanent, because a forgotten participant could return with an old copy of its
    /// data (R11). At the default limit, the entries take 4 MiB. A participant with 64 addresses takes up to
    /// 17 KB.
    pub participants: usize,
    /// Maximum number of members in one transaction.
    pub members: usize,
    /// Maximum size of one operation, in bytes.
    pub operation_bytes: usize,
    /// The timeout of the voting phase if the initiator gives none.
    pub voting_timeout_ms: u64,
    /// The longest timeout that an initiator may request.
    pub longest_voting_timeout_ms: u64,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        let request = Limits::default();
        Self {
            in_flight: 10_000,
            in_flight_mib: 256,
            completing: 50_000,
            begins_per_second: 20_000,
            participants: 10_000,
            members: request.members,
            operation_bytes: request.operation_bytes,
            voting_timeout_ms: 10_000,
            longest_voting_timeout_ms: 60_000,
        }
    }
}

impl LimitsConfig {
    /// The limits on one request.
    pub(crate) fn request(&self) -> Limits {
        Limits {
            members: self.members,
            operation_bytes: self.operation_bytes,
        }
    }

    /// Whether the limits, multiplied by `factor`, allow this number of transactions and operation bytes in
    /// flight.
    pub(crate) fn allow_in_flight(&self, transactions: usize, bytes: usize, factor: usize) -> bool {
        let max_bytes = self.in_flight_mib.saturating_mul(1024 * 1024);
        transactions <= self.in_flight.saturating_mul(factor) && bytes <= max_bytes.saturating_mul(factor)
    }

    /// The timeout of the voting phase for a request with `requested_ms`, where 0 means the default.
    pub(crate) fn voting_timeout(&self, requested_ms: u32) -> Duration {
        let requested = if requested_ms == 0 {
            self.voting_timeout_ms
        } else {
            u64::from(requested_ms)
        };
        Duration::from_millis(requested.min(self.longest_voting_timeout_ms))
    }

    pub(in crate::config) fn check(&self, findings: &mut Findings) {
        let at_least_one = [
            ("limits.in_flight", self.in_flight),
            ("limits.completing", self.completing),
            ("limits.begins_per_second", self.begins_per_second as usize),
            ("limits.participants", self.participants),
            ("limits.members", self.members),
            ("limits.operation_bytes", self.operation_bytes),
        ];
        for (key, value) in at_least_one {
            if value == 0 {
                findings.add(key, "0 is not allowed; use 1 or more");
            }
        }
        if self.in_flight_mib < 4 {
            // The largest request has 3 MiB of operations, and a node with a lower limit would always refuse
            // it.
            let problem = format!("{} is not allowed; use 4 or more", self.in_flight_mib);
            findings.add("limits.in_flight_mib", problem);
        }
        let max = Limits::default();
        let at_most = [
            ("limits.members", self.members, max.members),
            (
                "limits.operation_bytes",
                self.operation_bytes,
                max.operation_bytes,
            ),
        ];
        for (key, value, max) in at_most {
            if value > max {
                findings.add(key, format!("{value} is not allowed; use at most {max}"));
            }
        }
        if self.voting_timeout_ms == 0 || self.voting_timeout_ms > self.longest_voting_timeout_ms {
            let problem = format!(
                "{} is not allowed; use 1 to limits.longest_voting_timeout_ms ({})",
                self.voting_timeout_ms, self.longest_voting_timeout_ms
            );
            findings.add("limits.voting_timeout_ms", problem);
        }
    }
}
