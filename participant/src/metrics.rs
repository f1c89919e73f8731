//! All metrics of a participant: names, labels and meanings. `docs/reference/participant-metrics.md` explains
//! how to read them, and a test compares the two.
//!
//! A service that wants metrics installs a recorder of the `metrics` crate before it starts the participant.
//! Every metric has the participant's name as a label, to distinguish participants in one process; all other
//! labels have few values, never an id or free text (R14).

use std::time::{Duration, SystemTime};

use metrics::{Counter, Gauge, Histogram, Unit, counter, gauge, histogram};
use unanimo_core::ParticipantId;
use unanimo_core::access::RoleKind;
use unanimo_proto::{BadContext, ErrorReason};
use unanimo_transport::Credentials;

use crate::JoinError;

const IN_DOUBT_TIME: &str = "unanimo_participant_in_doubt_seconds";
const IN_DOUBT: &str = "unanimo_participant_in_doubt";
const OLDEST_IN_DOUBT: &str = "unanimo_participant_oldest_in_doubt_seconds";
const RECOVERED_IN_DOUBT: &str = "unanimo_participant_recovered_in_doubt_total";
const STUCK: &str = "unanimo_participant_stuck_branches";
const IN_FLIGHT: &str = "unanimo_participant_in_flight";
const REGISTERED: &str = "unanimo_participant_registered";
const INQUIRY_CALLS: &str = "unanimo_participant_inquiry_calls_total";
const INQUIRIES: &str = "unanimo_participant_inquiries_total";
const INQUIRIES_REFUSED: &str = "unanimo_participant_inquiries_refused_total";
const VOTES: &str = "unanimo_participant_votes_total";
const BRANCHES: &str = "unanimo_participant_branches_total";
const JOINS: &str = "unanimo_participant_joins_total";
const JOINS_EXPIRED: &str = "unanimo_participant_joins_expired_total";
const BAD_CONTEXTS: &str = "unanimo_participant_bad_contexts_total";
const REFUSALS: &str = "unanimo_participant_refusals_total";
const FORBIDDEN: &str = "unanimo_participant_forbidden_total";
const CERTIFICATE_REMAINING: &str = "unanimo_participant_certificate_remaining_seconds";
const CERTIFICATE_RENEWAL: &str = "unanimo_participant_certificate_renewal_seconds";
const RELOADS_FAILED: &str = "unanimo_participant_certificate_reloads_failed_total";
const DUPLICATES: &str = "unanimo_participant_duplicates_total";
const VIOLATIONS: &str = "unanimo_participant_violations_total";
const RESOURCE_MANAGER_ERRORS: &str = "unanimo_participant_resource_manager_errors_total";
const JOURNAL_DAMAGES: &str = "unanimo_participant_journal_damages_total";

enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// A metric as the recorder describes it.
struct Metric {
    name: &'static str,
    kind: Kind,
    unit: Unit,
    meaning: &'static str,
}

const fn counter_metric(name: &'static str, meaning: &'static str) -> Metric {
    Metric {
        name,
        kind: Kind::Counter,
        unit: Unit::Count,
        meaning,
    }
}

const fn gauge_metric(name: &'static str, unit: Unit, meaning: &'static str) -> Metric {
    Metric {
        name,
        kind: Kind::Gauge,
        unit,
        meaning,
    }
}

const ALL: [Metric; 24] = [
    Metric {
        name: IN_DOUBT_TIME,
        kind: Kind::Histogram,
        unit: Unit::Seconds,
        meaning: "Time from a branch's promise until the participant knew the decision, by decision.",
    },
    gauge_metric(
        IN_DOUBT,
        Unit::Count,
        "Branches that have promised and do not know the decision.",
    ),
    gauge_metric(
        OLDEST_IN_DOUBT,
        Unit::Seconds,
        "Time in doubt of the oldest branch in doubt; 0 if there is none.",
    ),
    counter_metric(
        RECOVERED_IN_DOUBT,
        "Branches that were in doubt when this process started.",
    ),
    gauge_metric(
        STUCK,
        Unit::Count,
        "Branches that the resource manager cannot finish. Alert if nonzero.",
    ),
    gauge_metric(IN_FLIGHT, Unit::Count, "Branches that are not finished."),
    gauge_metric(
        REGISTERED,
        Unit::Count,
        "1 once the cluster has confirmed this start, else 0. While it is 0, new transactions are refused.",
    ),
    counter_metric(INQUIRY_CALLS, "Calls that carried inquiries."),
    counter_metric(INQUIRIES, "Branches inquired about, counted at each inquiry."),
    counter_metric(
        INQUIRIES_REFUSED,
        "Inquiries that the coordinators refused to answer.",
    ),
    counter_metric(VOTES, "Votes by kind, without repeats."),
    counter_metric(BRANCHES, "Committed and aborted branches, by outcome."),
    counter_metric(JOINS, "Operations of interactive transactions, by result."),
    counter_metric(
        JOINS_EXPIRED,
        "Branches of interactive transactions whose deadline passed before a vote was requested.",
    ),
    counter_metric(
        BAD_CONTEXTS,
        "Calls refused because of an invalid transaction context, by kind.",
    ),
    counter_metric(REFUSALS, "Messages refused, by call and reason."),
    counter_metric(
        FORBIDDEN,
        "Messages refused because their sender is not a coordinator, by the sender's role.",
    ),
    gauge_metric(
        CERTIFICATE_REMAINING,
        Unit::Seconds,
        "Time until the certificate of this participant expires.",
    ),
    gauge_metric(
        CERTIFICATE_RENEWAL,
        Unit::Seconds,
        "Time until the certificate of this participant should be renewed.",
    ),
    counter_metric(RELOADS_FAILED, "Failed reloads of the certificate folder."),
    counter_metric(DUPLICATES, "Repeated and late messages, which changed nothing."),
    counter_metric(
        VIOLATIONS,
        "Messages that no correct coordinator sends. Alert if nonzero.",
    ),
    counter_metric(
        RESOURCE_MANAGER_ERRORS,
        "Calls of the resource manager that returned Unavailable or panicked.",
    ),
    counter_metric(
        JOURNAL_DAMAGES,
        "Damaged journal files that recovery did not need to read. Alert if nonzero.",
    ),
];

/// The calls of `unanimo.v1.Participant`.
#[derive(Clone, Copy)]
pub(crate) enum Call {
    Prepare,
    Commit,
    Abort,
    /// A stream message that cannot be parsed, so its kind is unknown.
    Exchange,
}

impl Call {
    const fn label(self) -> &'static str {
        match self {
            Self::Prepare => "prepare",
            Self::Commit => "commit",
            Self::Abort => "abort",
            Self::Exchange => "exchange",
        }
    }
}

/// The metrics of one participant.
#[derive(Clone)]
pub(crate) struct Metrics {
    participant: String,
}

impl Metrics {
    /// Describes the metrics to the recorder, and exports the main counters at zero: a counter that appears
    /// only with its first event hides that event from rate queries.
    pub(crate) fn new(participant: &ParticipantId) -> Self {
        for Metric {
            name,
            kind,
            unit,
            meaning,
        } in ALL
        {
            match kind {
                Kind::Counter => metrics::describe_counter!(name, unit, meaning),
                Kind::Gauge => metrics::describe_gauge!(name, unit, meaning),
                Kind::Histogram => metrics::describe_histogram!(name, unit, meaning),
            }
        }
        let this = Self {
            participant: participant.to_string(),
        };
        for result in ["joined", "refused"] {
            this.joins(result).absolute(0);
        }
        for kind in ["wrong_tag", "other_cluster", "expired"] {
            this.bad_contexts(kind).absolute(0);
        }
        for call in [Call::Prepare, Call::Commit, Call::Abort] {
            // Alarms use these reasons; the counters of the other reasons appear with their first event.
            for reason in [ErrorReason::Violation, ErrorReason::WrongCluster] {
                this.refusals(call, reason).absolute(0);
            }
        }
        let others = RoleKind::ALL.into_iter().filter(|role| *role != RoleKind::Node);
        for role in others.map(Some).chain([None]) {
            this.forbidden(role).absolute(0);
        }
        this
    }

    fn name(&self) -> String {
        self.participant.clone()
    }

    /// Times in doubt of branches with this decision.
    pub(crate) fn in_doubt_time(&self, decision: &'static str) -> Histogram {
        histogram!(IN_DOUBT_TIME, "participant" => self.name(), "decision" => decision)
    }

    pub(crate) fn recovered_in_doubt(&self) -> Counter {
        counter!(RECOVERED_IN_DOUBT, "participant" => self.name())
    }

    pub(crate) fn inquiry_calls(&self) -> Counter {
        counter!(INQUIRY_CALLS, "participant" => self.name())
    }

    pub(crate) fn inquiries(&self) -> Counter {
        counter!(INQUIRIES, "participant" => self.name())
    }

    pub(crate) fn inquiries_refused(&self) -> Counter {
        counter!(INQUIRIES_REFUSED, "participant" => self.name())
    }

    pub(crate) fn votes(&self, vote: &'static str) -> Counter {
        counter!(VOTES, "participant" => self.name(), "vote" => vote)
    }

    pub(crate) fn branches(&self, outcome: &'static str) -> Counter {
        counter!(BRANCHES, "participant" => self.name(), "outcome" => outcome)
    }

    pub(crate) fn joins_expired(&self) -> Counter {
        counter!(JOINS_EXPIRED, "participant" => self.name())
    }

    pub(crate) fn duplicates(&self) -> Counter {
        counter!(DUPLICATES, "participant" => self.name())
    }

    pub(crate) fn violations(&self) -> Counter {
        counter!(VIOLATIONS, "participant" => self.name())
    }

    pub(crate) fn resource_manager_errors(&self) -> Counter {
        counter!(RESOURCE_MANAGER_ERRORS, "participant" => self.name())
    }

    pub(crate) fn journal_damages(&self) -> Counter {
        counter!(JOURNAL_DAMAGES, "participant" => self.name())
    }

    fn joins(&self, result: &'static str) -> Counter {
        counter!(JOINS, "participant" => self.name(), "result" => result)
    }

    fn bad_contexts(&self, kind: &'static str) -> Counter {
        counter!(BAD_CONTEXTS, "participant" => self.name(), "kind" => kind)
    }

    fn refusals(&self, call: Call, reason: ErrorReason) -> Counter {
        counter!(REFUSALS, "participant" => self.name(), "call" => call.label(), "reason" => reason.as_str())
    }

    /// The counter of messages refused because the caller has this role. `role` is `None` on a plaintext
    /// connection.
    pub(crate) fn forbidden(&self, role: Option<RoleKind>) -> Counter {
        let role = role.map_or("none", RoleKind::as_str);
        counter!(FORBIDDEN, "participant" => self.name(), "role" => role)
    }

    pub(crate) fn count_refusal(&self, call: Call, reason: ErrorReason) {
        self.refusals(call, reason).increment(1);
    }

    /// Counts an invalid context.
    pub(crate) fn bad_context(&self, error: &BadContext) {
        let kind = match error {
            BadContext::Unreadable { .. } => "unreadable",
            BadContext::OtherForm { .. } => "other_form",
            BadContext::WrongTag { .. } => "wrong_tag",
            BadContext::Malformed { .. } => "malformed",
            BadContext::OtherCluster { .. } => "other_cluster",
            BadContext::Expired { .. } => "expired",
            BadContext::Ahead { .. } => "ahead",
        };
        self.bad_contexts(kind).increment(1);
    }

    /// Counts an operation of an interactive transaction by its result.
    pub(crate) fn count_join(&self, result: &Result<(), JoinError>) {
        let result = match result {
            Ok(()) => "joined",
            Err(JoinError::Refused { .. }) => "refused",
            Err(JoinError::Busy) => "busy",
            Err(JoinError::Repeated) => "repeated",
            Err(JoinError::BadContext(_)) => "bad_context",
            Err(JoinError::TooLarge { .. }) => "too_large",
            Err(JoinError::TooLate) => "too_late",
            Err(JoinError::NotStarted(_)) => "not_started",
            Err(JoinError::Unknown(_) | JoinError::NestedCall { .. }) => "unknown",
        };
        self.joins(result).increment(1);
    }

    pub(crate) fn gauges(&self) -> Gauges {
        Gauges {
            in_doubt: gauge!(IN_DOUBT, "participant" => self.name()),
            oldest_in_doubt: gauge!(OLDEST_IN_DOUBT, "participant" => self.name()),
            stuck: gauge!(STUCK, "participant" => self.name()),
            in_flight: gauge!(IN_FLIGHT, "participant" => self.name()),
            registered: gauge!(REGISTERED, "participant" => self.name()),
            certificate_remaining: gauge!(CERTIFICATE_REMAINING, "participant" => self.name()),
            certificate_renewal: gauge!(CERTIFICATE_RENEWAL, "participant" => self.name()),
            reloads_failed: counter!(RELOADS_FAILED, "participant" => self.name()),
        }
    }
}

/// The gauges of a participant, and the counter of failed certificate reloads, which is polled like them.
pub(crate) struct Gauges {
    in_doubt: Gauge,
    oldest_in_doubt: Gauge,
    stuck: Gauge,
    in_flight: Gauge,
    registered: Gauge,
    certificate_remaining: Gauge,
    certificate_renewal: Gauge,
    reloads_failed: Counter,
}

#[derive(Clone, Copy)]
pub(crate) struct GaugeValues {
    pub(crate) in_doubt: usize,
    /// Time in doubt of the oldest branch in doubt.
    pub(crate) oldest: Option<Duration>,
    pub(crate) stuck: usize,
    pub(crate) in_flight: usize,
    pub(crate) registered: bool,
}

impl Gauges {
    #[allow(
        clippy::cast_precision_loss,
        reason = "a gauge is a float, and counts stay far below 2^53"
    )]
    pub(crate) fn set(&self, levels: GaugeValues) {
        self.in_doubt.set(levels.in_doubt as f64);
        self.oldest_in_doubt
            .set(levels.oldest.unwrap_or_default().as_secs_f64());
        self.stuck.set(levels.stuck as f64);
        self.in_flight.set(levels.in_flight as f64);
        self.registered.set(f64::from(u8::from(levels.registered)));
    }

    /// Without a certificate the remaining time is infinite.
    pub(crate) fn set_certificate(&self, credentials: Option<&Credentials>) {
        let until = |time: fn(&Credentials) -> SystemTime| {
            credentials.map_or(f64::INFINITY, |credentials| {
                let remaining = time(credentials).duration_since(SystemTime::now());
                remaining.unwrap_or_default().as_secs_f64()
            })
        };
        self.certificate_remaining.set(until(Credentials::expires));
        self.certificate_renewal.set(until(Credentials::renewal_due));
        self.reloads_failed
            .absolute(credentials.map_or(0, Credentials::failed_reloads));
    }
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
    fn the_operations_page_names_exactly_the_exported_metrics() {
        let exported_names: BTreeSet<&str> = ALL.iter().map(|metric| metric.name).collect();
        assert_eq!(exported_names.len(), ALL.len(), "duplicate metric name");
        let page = concat!(
            include_str!("../../docs/reference/metrics.md"),
            include_str!("../../docs/reference/participant-metrics.md")
        );
        assert_eq!(named(page, "unanimo_participant_"), exported_names);
    }

    #[test]
    fn names_and_units_agree() {
        for Metric { name, kind, unit, .. } in ALL {
            assert_eq!(name.ends_with("_total"), matches!(kind, Kind::Counter), "{name}");
            assert_eq!(name.ends_with("_seconds"), unit == Unit::Seconds, "{name}");
        }
    }
}
