//! Records the commands of operators in the replicated audit trail.
//!
//! The node that receives a command creates the entry, and the leader proposes it. Entries are idempotent, so
//! the node retries until the leader confirms.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use unanimo_core::Timestamp;
use unanimo_core::coordinator::{AuditClock, FailureQuota};
use unanimo_core::table::{AuditEntry, Command, CommandOutcome, Level};

use super::state::peer_nodes::RecordOutcome;
use super::{Driver, DriverError, SettingError};
use crate::audit_log;

/// Timeout for recording an entry, including retries. After it, the entry is only in the log output of this
/// node.
const RECORDING_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Why a command failed, as far as this node knows. Each variant except `Unknown` has a quota of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CommandFailure<'a> {
    /// The command may have been carried out. Always recorded.
    Unknown(&'a str),
    Refused(&'a str),
    /// The caller's role does not allow the command.
    Forbidden(&'a str),
    /// The caller has no certificate, and needs one. This failure is logged but not recorded, because any
    /// program that reaches the port could fill the trail.
    NoCertificate(&'a str),
}

/// Creates and timestamps this node's entries of the audit trail.
pub(super) struct Auditor {
    started: Instant,
    refused: Mutex<FailureQuota>,
    forbidden: Mutex<FailureQuota>,
    without_certificate: Mutex<FailureQuota>,
    /// Numbers the entries, to keep entries with equal times in order.
    next: AtomicU32,
    /// Timestamps the entries that this node proposes.
    clock: Mutex<AuditClock>,
}

impl Auditor {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            refused: Mutex::default(),
            forbidden: Mutex::default(),
            without_certificate: Mutex::default(),
            next: AtomicU32::new(0),
            clock: Mutex::default(),
        }
    }

    /// The text to record for a failure. None if the quota is used up.
    fn admit(&self, failure: CommandFailure<'_>) -> Option<String> {
        let (quota, text) = match failure {
            CommandFailure::Unknown(text) => return Some(text.to_owned()),
            CommandFailure::Refused(text) => (&self.refused, text),
            CommandFailure::Forbidden(text) => (&self.forbidden, text),
            CommandFailure::NoCertificate(text) => (&self.without_certificate, text),
        };
        let mut quota = quota.lock();
        Some(match quota.take(self.started.elapsed())? {
            0 => text.to_owned(),
            omitted => format!("{text} ({omitted} failed commands before this one are not recorded)"),
        })
    }

    /// The number of the next entry. Its upper half increases with each entry of this node; its random lower
    /// half makes it unique among nodes.
    fn number(&self, random: u128) -> u64 {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        u64::from(next) << 32 | u64::from(random as u32)
    }
}

impl Driver {
    /// Starts to record a command that this node received. The task ends once the entry is in the trail, or
    /// cannot be recorded. None if the command's failure exceeds its quota, or is of a kind that is only
    /// logged.
    pub(crate) fn audit(
        &self,
        caller: String,
        command: String,
        failure: Option<CommandFailure<'_>>,
    ) -> Option<JoinHandle<()>> {
        let (shared, auditor) = (&self.shared, &self.requests.auditor);
        let is_only_logged = matches!(failure, Some(CommandFailure::NoCertificate(_)));
        let failure = match failure {
            None => None,
            Some(failure) => Some(auditor.admit(failure)?),
        };
        let entry = AuditEntry {
            // This time identifies the entry among retries, and dates the log line of an entry that is not
            // recorded. The leader sets the timestamp in the trail. If the table cannot be read, the node is
            // about to stop.
            time: self
                .id_clocks()
                .map_or_else(|_| shared.time.wall_clock(), |clocks| clocks.timestamp()),
            number: auditor.number(shared.ids.random()),
            caller,
            node: shared.replica.status().node.0,
            command,
            failure,
        };
        let entry = entry.bounded();
        if is_only_logged {
            audit_log::log_unrecorded(&entry);
            return None;
        }
        let driver = self.clone();
        Some(shared.tasks.spawn(async move {
            let recorded = timeout(RECORDING_TIMEOUT, driver.record_at_leader(&entry));
            let recorded = driver.shared.tasks.until_cancelled(recorded).await;
            if !matches!(recorded, Some(Ok(true))) {
                audit_log::log_unrecorded(&entry);
            }
        }))
    }

    /// Adds an entry to the trail, if this node is the leader.
    pub(crate) async fn record_command(&self, entry: AuditEntry) -> Result<(), SettingError> {
        let shared = &self.shared;
        shared.leader.term()?;
        shared.require_level(Level::AUDIT, "the audit trail")?;
        let time = self.assign_timestamp(&entry);
        let entry = AuditEntry { time, ..entry };
        shared.table.propose(Command::Audit(entry.bounded())).await?;
        Ok(())
    }

    /// The audit trail as far as this node has applied it, the newest entry last.
    pub(crate) async fn audit_trail(&self) -> Result<Vec<AuditEntry>, SettingError> {
        self.shared.require_level(Level::AUDIT, "the audit trail")?;
        let trail = self.shared.replica.audit_trail_async().await;
        Ok(trail.map_err(DriverError::storage)?)
    }

    /// Retries until the entry is recorded. False if the cluster has no audit trail yet. The leader
    /// determines whether there is one, because it applies a new level before the followers do.
    async fn record_at_leader(&self, entry: &AuditEntry) -> bool {
        let shared = &self.shared;
        loop {
            let leadership = shared.replica.leadership().borrow().clone();
            let attempt = match leadership.leader {
                Some(leader) if !leadership.this_node_leads => {
                    shared.peers.record_command(&leader.address, entry).await
                }
                _ => self.try_record_command(entry).await,
            };
            match attempt {
                RecordOutcome::Done => return true,
                RecordOutcome::NoTrail => return false,
                RecordOutcome::Unknown => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn try_record_command(&self, entry: &AuditEntry) -> RecordOutcome {
        match self.record_command(entry.clone()).await {
            Ok(()) => RecordOutcome::Done,
            Err(SettingError::Driver(DriverError::LevelTooLow { .. })) => RecordOutcome::NoTrail,
            Err(_) => RecordOutcome::Unknown,
        }
    }

    fn assign_timestamp(&self, entry: &AuditEntry) -> Timestamp {
        let shared = &self.shared;
        let outcomes = [CommandOutcome::Done, CommandOutcome::Failed].into_iter();
        let recorded = outcomes
            .flat_map(|outcome| shared.replica.audited(outcome))
            .collect();
        // Falls back to the local clock, because a new leader has not read the clocks of the other nodes yet.
        let majority_time = shared.time.majority_time();
        let now = majority_time.unwrap_or_else(|| shared.time.wall_clock());
        let clock = &self.requests.auditor.clock;
        let mut clock = clock.lock();
        clock.assign_timestamp(entry.id(), now, &recorded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_kind_has_its_own_quota_and_unknown_results_have_none() {
        let auditor = Auditor::new();
        let admitted = |failure| (0..20).filter_map(|_| auditor.admit(failure)).count();
        assert_eq!(admitted(CommandFailure::NoCertificate("TLS only")), 10);
        assert_eq!(admitted(CommandFailure::Forbidden("needs the role operator")), 10);
        assert_eq!(admitted(CommandFailure::Refused("no such node")), 10);
        assert_eq!(admitted(CommandFailure::Unknown("the call was cancelled")), 20);
    }
}
