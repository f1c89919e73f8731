//! Writes operators' commands to the node's log output, from which the audit trail can be exported.
//!
//! Each node logs each audit entry that it applies. After a crash it applies the latest entries again, which
//! may repeat their lines. Entries that arrive in a snapshot are not logged.
//!
//! The path of this module is the target of these lines. Exports filter by it, so it must not change.

use unanimo_core::table::AuditEntry;

/// Logs an entry that is in the audit trail.
pub(crate) fn log_recorded(entry: &AuditEntry) {
    log(entry, "command of an operator");
}

/// Logs an entry that may be missing from the audit trail: the caller has no certificate, the cluster has no
/// audit trail yet, or it has not confirmed the entry. Only the node that received the command logs it.
pub(crate) fn log_unrecorded(entry: &AuditEntry) {
    log(
        entry,
        "command of an operator is not confirmed in the audit trail: this log line may be its only record",
    );
}

/// The field name `cluster_time` must not change, because exports of the log refer to it.
fn log(entry: &AuditEntry, event: &str) {
    let (caller, command) = (&*entry.caller, &*entry.command);
    let (node, cluster_time) = (entry.node, entry.time.date());
    match &entry.failure {
        None => tracing::info!(caller, command, node, %cluster_time, result = "done", "{event}"),
        Some(error) => {
            tracing::info!(caller, command, node, %cluster_time, result = "failed", error, "{event}");
        }
    }
}
