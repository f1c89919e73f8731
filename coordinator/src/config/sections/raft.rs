//! The section `[raft]` of the configuration file: defaults and allowed values.

use serde::{Deserialize, Serialize};
use unanimo_journal::Options as JournalOptions;

use crate::config::findings::Findings;

/// Raft's timing and log. A silent leader is replaced after about 1.5 to 2 times `election_max_ms`. If the
/// leader's process dies but its machine stays up, the followers see its connections close and start an
/// election without waiting for a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftConfig {
    /// The interval of the leader's heartbeats. Must exceed a round trip and a forced write.
    pub heartbeat_ms: u64,
    /// The minimum election timeout. A follower requests votes once the leader's lease and then a random
    /// election timeout have passed.
    pub election_min_ms: u64,
    /// The maximum election timeout, which is also the leader's lease: after a longer stall the leader
    /// refuses proposals.
    pub election_max_ms: u64,
    /// The most entries between two snapshots of a small decision table. Those of a larger one are spaced
    /// by its size.
    pub snapshot_every_entries: u64,
    /// The most entries kept behind a snapshot, so that a follower can catch up from the log after a short
    /// outage.
    pub keep_entries: u64,
    /// The size of a segment of the log, in MiB. The next one is preallocated, so the log takes at least
    /// twice this.
    pub log_segment_mib: u64,
}

impl Default for RaftConfig {
    fn default() -> Self {
        // These timeouts replace a dead leader within about a second, and tolerate stalls of 300 ms.
        Self {
            heartbeat_ms: 100,
            election_min_ms: 300,
            election_max_ms: 600,
            snapshot_every_entries: 100_000,
            keep_entries: 100_000,
            log_segment_mib: 16,
        }
    }
}

impl RaftConfig {
    /// The options of the journal that stores the Raft log.
    pub(crate) fn journal_options(&self) -> JournalOptions {
        let mut options = JournalOptions::new("raft log");
        options.segment_bytes = self.log_segment_mib * 1024 * 1024;
        // 4 MiB is half of the smallest allowed segment, and equals the size limit of a message.
        options.max_record_bytes = 4 * 1024 * 1024;
        options
    }

    pub(in crate::config) fn check(&self, findings: &mut Findings) {
        if self.heartbeat_ms == 0 || self.heartbeat_ms.saturating_mul(2) >= self.election_min_ms {
            let problem = format!(
                "{} is not allowed; use 1 to {}, less than half of raft.election_min_ms",
                self.heartbeat_ms,
                self.election_min_ms.saturating_sub(1) / 2
            );
            findings.add("raft.heartbeat_ms", problem);
        }
        if self.election_max_ms <= self.election_min_ms {
            let problem = format!("{} has to exceed raft.election_min_ms", self.election_max_ms);
            findings.add("raft.election_max_ms", problem);
        }
        if !(8..=1024).contains(&self.log_segment_mib) {
            // A segment has to be large enough for the largest log entry.
            let problem = format!("{} is not allowed; use 8 to 1024", self.log_segment_mib);
            findings.add("raft.log_segment_mib", problem);
        }
        if self.snapshot_every_entries == 0 {
            findings.add("raft.snapshot_every_entries", "0 is not allowed; use 1 or more");
        }
    }
}
