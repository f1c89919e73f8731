//! The names of all metrics. They are part of the public interface.

pub(super) const TRANSACTIONS: &str = "unanimo_coordinator_transactions_total";
pub(super) const DECISION_TIME: &str = "unanimo_coordinator_decision_seconds";
pub(super) const IN_FLIGHT: &str = "unanimo_coordinator_in_flight";
pub(super) const COMPLETING: &str = "unanimo_coordinator_completing";
pub(super) const OLDEST_IN_FLIGHT: &str = "unanimo_coordinator_oldest_in_flight_seconds";
pub(super) const OLDEST_COMPLETING: &str = "unanimo_coordinator_oldest_completing_seconds";
pub(super) const ADOPTED: &str = "unanimo_coordinator_adopted_total";
pub(super) const INQUIRY_CALLS: &str = "unanimo_coordinator_inquiry_calls_total";
pub(super) const INQUIRIES: &str = "unanimo_coordinator_inquiries_total";
pub(super) const IS_LEADER: &str = "unanimo_coordinator_is_leader";
pub(super) const LEADER_KNOWN: &str = "unanimo_coordinator_leader_known";
pub(super) const LEADER_CHANGES: &str = "unanimo_coordinator_leader_changes_total";
pub(super) const TERM: &str = "unanimo_coordinator_term";
pub(super) const UNAPPLIED: &str = "unanimo_coordinator_unapplied_entries";
pub(super) const PEER_LAG: &str = "unanimo_coordinator_peer_lag_entries";
pub(super) const PEER_SILENT: &str = "unanimo_coordinator_peer_silent_seconds";
pub(super) const LOG_SYNC_TIME: &str = "unanimo_coordinator_log_sync_seconds";
pub(super) const DISK_AVAILABLE: &str = "unanimo_coordinator_disk_available_bytes";
pub(super) const DISK_SIZE: &str = "unanimo_coordinator_disk_size_bytes";
pub(super) const REFUSALS: &str = "unanimo_coordinator_refusals_total";
pub(super) const FORBIDDEN: &str = "unanimo_coordinator_forbidden_total";
pub(super) const CONNECTIONS_REFUSED: &str = "unanimo_coordinator_connections_refused_total";
pub(super) const HANDSHAKES_FAILED: &str = "unanimo_coordinator_handshakes_failed_total";
pub(super) const RELOADS_FAILED: &str = "unanimo_coordinator_certificate_reloads_failed_total";
pub(super) const PLAIN_TEXT_ACCEPTED: &str = "unanimo_coordinator_plain_text_accepted";
pub(super) const CERTIFICATE_REMAINING: &str = "unanimo_coordinator_certificate_remaining_seconds";
pub(super) const CERTIFICATE_RENEWAL: &str = "unanimo_coordinator_certificate_renewal_seconds";
pub(super) const REPLIES_REFUSED: &str = "unanimo_coordinator_replies_refused_total";
pub(super) const RETENTION: &str = "unanimo_coordinator_retention_seconds";
pub(super) const WATERMARK_AGE: &str = "unanimo_coordinator_watermark_age_seconds";
pub(super) const CLUSTER_TIME_STILL: &str = "unanimo_coordinator_cluster_time_still_seconds";
pub(super) const FORGOTTEN: &str = "unanimo_coordinator_forgotten_total";
pub(super) const ALARMS: &str = "unanimo_coordinator_alarms_total";
pub(super) const PARTICIPANT_FAILING: &str = "unanimo_coordinator_participant_failing";
pub(super) const ADDRESSES_FAILING: &str = "unanimo_coordinator_participant_addresses_failing";
pub(crate) const VOTE_TIME: &str = "unanimo_coordinator_participant_vote_seconds";
pub(super) const OVERDUE_VOTES: &str = "unanimo_coordinator_participant_overdue_votes";
pub(super) const WAITING_DECISIONS: &str = "unanimo_coordinator_participant_waiting_decisions";

/// Named by the convention of Prometheus, so without the prefix of the others.
pub(super) const BUILD_INFO: &str = "unanimo_build_info";
