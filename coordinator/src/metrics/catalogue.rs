//! The names, labels and meanings of all metrics. `docs/reference/metrics.md` explains how to interpret each,
//! and a test compares the two.

use metrics::{Unit, counter, gauge, histogram};
use unanimo_core::Cause;
use unanimo_program::{COMMIT, VERSION};
use unanimo_proto::ErrorReason;

use super::events::{Alarm, Call, IgnoredReply, InquiryResult, Reply};

// The names are part of the public interface.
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
pub(super) const DISK_RESERVE: &str = "unanimo_coordinator_disk_reserve_bytes";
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
pub(super) const PARTICIPANT_ABORTS: &str = "unanimo_coordinator_participant_aborts_total";
pub(super) const PARTICIPANT_FAILING: &str = "unanimo_coordinator_participant_failing";
pub(super) const ADDRESSES_FAILING: &str = "unanimo_coordinator_participant_addresses_failing";
pub(super) use unanimo_program::VOTE_TIME;
pub(super) const OVERDUE_VOTES: &str = "unanimo_coordinator_participant_overdue_votes";
pub(super) const WAITING_DECISIONS: &str = "unanimo_coordinator_participant_waiting_decisions";

/// Named by the convention of Prometheus, so without the prefix of the others.
pub(super) const BUILD_INFO: &str = "unanimo_build_info";

enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

struct Metric {
    name: &'static str,
    kind: MetricKind,
    unit: Unit,
    meaning: &'static str,
}

const fn metric(name: &'static str, kind: MetricKind, unit: Unit, meaning: &'static str) -> Metric {
    Metric {
        name,
        kind,
        unit,
        meaning,
    }
}

const ALL: [Metric; 40] = {
    use MetricKind::{Counter, Gauge, Histogram};
    [
        metric(
            TRANSACTIONS,
            Counter,
            Unit::Count,
            "Decisions that this node recorded as the leader, by outcome, reason and cause.",
        ),
        metric(
            PARTICIPANT_ABORTS,
            Counter,
            Unit::Count,
            "Aborts that this node recorded because of the participant's No or missing vote, by cause.",
        ),
        metric(
            DECISION_TIME,
            Histogram,
            Unit::Seconds,
            "Time from the start of a transaction on this leader until its decision was recorded.",
        ),
        metric(
            IN_FLIGHT,
            Gauge,
            Unit::Count,
            "Transactions that are voting or deciding here.",
        ),
        metric(
            COMPLETING,
            Gauge,
            Unit::Count,
            "Decided transactions that wait here for an acknowledgement.",
        ),
        metric(
            OLDEST_IN_FLIGHT,
            Gauge,
            Unit::Seconds,
            "Time since the oldest transaction that is voting or deciding here started, or 0.",
        ),
        metric(
            OLDEST_COMPLETING,
            Gauge,
            Unit::Seconds,
            "Time since the oldest transaction that waits here for an acknowledgement started, or 0.",
        ),
        metric(
            ADOPTED,
            Counter,
            Unit::Count,
            "Undecided transactions adopted after an inquiry.",
        ),
        metric(
            INQUIRY_CALLS,
            Counter,
            Unit::Count,
            "Inquire calls from participants.",
        ),
        metric(
            INQUIRIES,
            Counter,
            Unit::Count,
            "Inquiries about branches in doubt, by answer.",
        ),
        metric(
            IS_LEADER,
            Gauge,
            Unit::Count,
            "1 if this node is the leader and accepts transactions, else 0.",
        ),
        metric(
            LEADER_KNOWN,
            Gauge,
            Unit::Count,
            "1 if this node receives a leader's heartbeats, or leads with a majority, else 0.",
        ),
        metric(
            LEADER_CHANGES,
            Counter,
            Unit::Count,
            "New leaders that this node has seen.",
        ),
        metric(
            TERM,
            Gauge,
            Unit::Count,
            "The latest term that this node knows of.",
        ),
        metric(
            UNAPPLIED,
            Gauge,
            Unit::Count,
            "Entries in this node's log that are not applied yet.",
        ),
        metric(
            PEER_LAG,
            Gauge,
            Unit::Count,
            "Entries of this leader's log that the other node has yet to confirm. 0 at followers.",
        ),
        metric(
            PEER_SILENT,
            Gauge,
            Unit::Seconds,
            "Time since the other node last replied to this leader. 0 at followers.",
        ),
        metric(
            LOG_SYNC_TIME,
            Histogram,
            Unit::Seconds,
            "Forced writes of Raft's log.",
        ),
        metric(
            DISK_AVAILABLE,
            Gauge,
            Unit::Bytes,
            "Space that this node may still use on the disk of its data folder.",
        ),
        metric(
            DISK_RESERVE,
            Gauge,
            Unit::Bytes,
            "The free space below which the cluster refuses new transactions.",
        ),
        metric(
            DISK_SIZE,
            Gauge,
            Unit::Bytes,
            "The size of the disk of the data folder.",
        ),
        metric(
            REFUSALS,
            Counter,
            Unit::Count,
            "Calls refused, by call and reason.",
        ),
        metric(
            FORBIDDEN,
            Counter,
            Unit::Count,
            "Calls refused for lack of permission, by call and the caller's role.",
        ),
        metric(
            CONNECTIONS_REFUSED,
            Counter,
            Unit::Count,
            "Connections refused because too many were open.",
        ),
        metric(
            HANDSHAKES_FAILED,
            Counter,
            Unit::Count,
            "Connections that ended before or in their TLS handshake.",
        ),
        metric(
            RELOADS_FAILED,
            Counter,
            Unit::Count,
            "Failed reloads of the certificate folder.",
        ),
        metric(
            PLAIN_TEXT_ACCEPTED,
            Gauge,
            Unit::Count,
            "1 if other machines may call this node in plain text, else 0.",
        ),
        metric(
            CERTIFICATE_REMAINING,
            Gauge,
            Unit::Seconds,
            "Time until the certificate of this node expires.",
        ),
        metric(
            CERTIFICATE_RENEWAL,
            Gauge,
            Unit::Seconds,
            "Time until the certificate of this node should be renewed.",
        ),
        metric(
            REPLIES_REFUSED,
            Counter,
            Unit::Count,
            "Votes and acknowledgements that were not counted, by reason.",
        ),
        metric(
            RETENTION,
            Gauge,
            Unit::Seconds,
            "The retention window of decisions.",
        ),
        metric(
            WATERMARK_AGE,
            Gauge,
            Unit::Seconds,
            "How far the watermark lies behind this node's clock.",
        ),
        metric(
            CLUSTER_TIME_STILL,
            Gauge,
            Unit::Seconds,
            "Time since cluster time last advanced, as far as this node knows.",
        ),
        metric(
            FORGOTTEN,
            Counter,
            Unit::Count,
            "Decisions forgotten by this node as the leader.",
        ),
        metric(
            ALARMS,
            Counter,
            Unit::Count,
            "Protocol violations that this node has detected. Alert if nonzero.",
        ),
        metric(
            PARTICIPANT_FAILING,
            Gauge,
            Unit::Count,
            "1 while this leader's calls to the participant fail, else 0.",
        ),
        metric(
            ADDRESSES_FAILING,
            Gauge,
            Unit::Count,
            "Addresses of the participant that get no calls, because they fail and others do not.",
        ),
        metric(
            VOTE_TIME,
            Histogram,
            Unit::Seconds,
            "Time from this leader's Prepare until the participant's vote, without retries.",
        ),
        metric(
            OVERDUE_VOTES,
            Gauge,
            Unit::Count,
            "Transactions that wait here for an overdue vote of the participant.",
        ),
        metric(
            WAITING_DECISIONS,
            Gauge,
            Unit::Count,
            "Decisions that wait here because the participant is unreachable or its delivery window is full.",
        ),
    ]
};

/// The outcome, reason and cause labels of all transactions but those with a No, which may have any cause.
const OUTCOMES: [(&str, &str, &str); 4] = [
    ("committed", "none", "none"),
    ("aborted", "deadline_passed", "deadline"),
    ("aborted", "requested", "requested"),
    ("aborted", "presumed", "other_request"),
];

/// Describes all metrics to the recorder and sets them to zero, because a rate query misses the first event
/// of a counter that did not exist before it.
pub(crate) fn describe() {
    for Metric {
        name,
        kind,
        unit,
        meaning,
    } in ALL
    {
        match kind {
            MetricKind::Counter => metrics::describe_counter!(name, unit, meaning),
            MetricKind::Gauge => metrics::describe_gauge!(name, unit, meaning),
            MetricKind::Histogram => metrics::describe_histogram!(name, unit, meaning),
        }
    }
    let voted_no = Cause::ALL.map(|cause| ("aborted", "voted_no", cause.name()));
    for (outcome, reason, cause) in OUTCOMES.into_iter().chain(voted_no) {
        counter!(TRANSACTIONS, "outcome" => outcome, "reason" => reason, "cause" => cause).absolute(0);
    }
    counter!(PARTICIPANT_ABORTS, "participant" => "", "cause" => Cause::Failed.name()).absolute(0);
    for outcome in ["committed", "aborted"] {
        let _ = histogram!(DECISION_TIME, "outcome" => outcome);
    }
    for name in [
        ADOPTED,
        INQUIRY_CALLS,
        LEADER_CHANGES,
        FORGOTTEN,
        CONNECTIONS_REFUSED,
        HANDSHAKES_FAILED,
        RELOADS_FAILED,
    ] {
        counter!(name).absolute(0);
    }
    for answer in [
        InquiryResult::Committed,
        InquiryResult::Aborted,
        InquiryResult::Undecided,
        InquiryResult::Refused,
    ] {
        counter!(INQUIRIES, "answer" => answer.label()).absolute(0);
    }
    for alarm in [Alarm::DecisionChanged, Alarm::DecisionRefused] {
        counter!(ALARMS, "kind" => alarm.label()).absolute(0);
    }
    for call in Call::ALL {
        // Other reasons appear when they occur; these are the ones to alarm on.
        for reason in [ErrorReason::Overloaded, ErrorReason::WrongCluster] {
            counter!(REFUSALS, "call" => call.label(), "reason" => reason.as_str()).absolute(0);
        }
    }
    counter!(FORBIDDEN, "call" => "any", "role" => "none").absolute(0);
    // Infinite until the node loads a certificate.
    gauge!(CERTIFICATE_REMAINING).set(f64::INFINITY);
    gauge!(CERTIFICATE_RENEWAL).set(f64::INFINITY);
    // The label of a participant appears with the first call to it. An empty label exports these metrics from
    // the start.
    for name in [
        PARTICIPANT_FAILING,
        ADDRESSES_FAILING,
        OVERDUE_VOTES,
        WAITING_DECISIONS,
    ] {
        gauge!(name, "participant" => "").set(0.0);
    }
    let _ = histogram!(VOTE_TIME, "participant" => "");
    let _ = histogram!(LOG_SYNC_TIME);
    // An empty label also exports the metrics of other nodes from the start.
    for name in [PEER_LAG, PEER_SILENT] {
        gauge!(name, "node" => "").set(0.0);
    }
    for reply in [Reply::Vote, Reply::Acknowledgement] {
        counter!(REPLIES_REFUSED, "reply" => reply.label(), "reason" => IgnoredReply::WrongSender.label())
            .absolute(0);
    }
    metrics::describe_gauge!(
        BUILD_INFO,
        Unit::Count,
        "Always 1; its labels give the version and the commit of the program."
    );
    gauge!(BUILD_INFO, "version" => VERSION, "commit" => COMMIT).set(1.0);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The names in backticks that begin with `prefix`.
    fn named<'a>(text: &'a str, prefix: &str) -> BTreeSet<&'a str> {
        let quoted = text.split('`').skip(1).step_by(2);
        let names = quoted.map(|text| text.split('{').next().unwrap_or_default());
        names.filter(|name| name.starts_with(prefix)).collect()
    }

    #[test]
    fn the_manual_lists_exactly_the_defined_metrics() {
        let defined: BTreeSet<&str> = ALL.iter().map(|metric| metric.name).collect();
        assert_eq!(defined.len(), ALL.len(), "names are unique");
        let page = concat!(
            include_str!("../../../docs/reference/metrics.md"),
            include_str!("../../../docs/reference/participant-metrics.md")
        );
        assert_eq!(named(page, "unanimo_coordinator_"), defined);
        let of_process: BTreeSet<&str> = unanimo_program::PROCESS_METRICS
            .iter()
            .map(|(name, ..)| *name)
            .collect();
        assert_eq!(named(page, "process_"), of_process);
    }

    #[test]
    fn names_and_units_agree() {
        for Metric { name, kind, unit, .. } in ALL {
            assert_eq!(
                name.ends_with("_total"),
                matches!(kind, MetricKind::Counter),
                "{name}"
            );
            assert_eq!(name.ends_with("_seconds"), unit == Unit::Seconds, "{name}");
        }
    }
}
