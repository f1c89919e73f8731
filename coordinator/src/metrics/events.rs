//! Counters and histograms, recorded where the events happen.

use std::time::{Duration, SystemTime};

use metrics::{counter, gauge, histogram};
use unanimo_core::access::{self, RoleKind};
use unanimo_core::{AbortReason, Decision, ParticipantId};
use unanimo_proto::ErrorReason;
use unanimo_transport::{Credentials, refused_connections};

use super::catalogue::{
    ADDRESSES_FAILING, ADOPTED, ALARMS, CERTIFICATE_REMAINING, CERTIFICATE_RENEWAL, CONNECTIONS_REFUSED,
    DECISION_TIME, FORBIDDEN, FORGOTTEN, HANDSHAKES_FAILED, INQUIRIES, INQUIRY_CALLS, LEADER_CHANGES,
    LOG_SYNC_TIME, PARTICIPANT_ABORTS, PARTICIPANT_FAILING, REFUSALS, RELOADS_FAILED, REPLIES_REFUSED,
    TRANSACTIONS,
};

/// The calls of `unanimo.v1.Coordinator`.
#[derive(Clone, Copy)]
pub(crate) enum Call {
    Submit,
    Begin,
    Commit,
    Abort,
    GetOutcome,
    Inquire,
    ReportWaits,
    Register,
}

impl Call {
    pub(super) const ALL: [Self; 8] = [
        Self::Submit,
        Self::Begin,
        Self::Commit,
        Self::Abort,
        Self::GetOutcome,
        Self::Inquire,
        Self::ReportWaits,
        Self::Register,
    ];

    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Submit => "submit",
            Self::Begin => "begin",
            Self::Commit => "commit",
            Self::Abort => "abort",
            Self::GetOutcome => "get_outcome",
            Self::Inquire => "inquire",
            Self::ReportWaits => "report_waits",
            Self::Register => "register",
        }
    }
}

/// Counts a refused call. The reason is missing if the refusal is not one of Unanimo's.
pub(crate) fn count_refusal(call: Call, reason: Option<ErrorReason>) {
    let reason = reason.map_or("OTHER", ErrorReason::as_str);
    counter!(REFUSALS, "call" => call.label(), "reason" => reason).increment(1);
}

/// Counts a call that is refused because of its caller, such as one with the wrong role or a revoked
/// certificate. `role` is None on a plain-text connection, and `call` is None for an unknown method.
pub(crate) fn count_forbidden(call: Option<access::Call>, role: Option<RoleKind>) {
    let call = call.map_or("any".to_owned(), |call| call.to_string());
    let role = role.map_or("none", RoleKind::as_str);
    counter!(FORBIDDEN, "call" => call, "role" => role).increment(1);
}

/// Copies the counter of refused connections into the metrics.
pub(crate) fn count_refused_connections() {
    counter!(CONNECTIONS_REFUSED).absolute(refused_connections());
}

/// Copies the counters of TLS connections and the expiry of the certificate into the metrics.
pub(crate) fn count_tls(credentials: &Credentials) {
    let now = SystemTime::now();
    for (name, time) in [
        (CERTIFICATE_REMAINING, credentials.expires()),
        (CERTIFICATE_RENEWAL, credentials.renewal_due()),
    ] {
        let remaining = time.duration_since(now).unwrap_or_default();
        gauge!(name).set(remaining.as_secs_f64());
    }
    counter!(HANDSHAKES_FAILED).absolute(credentials.refused_peers());
    counter!(RELOADS_FAILED).absolute(credentials.failed_reloads());
}

/// The answer to an inquiry about one branch.
#[derive(Clone, Copy)]
pub(crate) enum InquiryResult {
    Committed,
    Aborted,
    Undecided,
    /// Only this inquiry was refused, not the others of its call.
    Refused,
}

impl InquiryResult {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Undecided => "undecided",
            Self::Refused => "refused",
        }
    }
}

/// Counts a call with inquiries, and its answers.
pub(crate) fn count_inquiries(answers: impl IntoIterator<Item = InquiryResult>) {
    counter!(INQUIRY_CALLS).increment(1);
    for answer in answers {
        counter!(INQUIRIES, "answer" => answer.label()).increment(1);
    }
}

/// Counts a decision that this leader recorded.
pub(crate) fn count_decision(decision: &Decision) {
    let reason = match decision {
        Decision::Commit => "none",
        Decision::Abort(AbortReason::VotedNo { .. }) => "voted_no",
        Decision::Abort(AbortReason::DeadlinePassed { .. }) => "deadline_passed",
        Decision::Abort(AbortReason::Requested) => "requested",
        Decision::Abort(AbortReason::Presumed) => "presumed",
    };
    let cause = match decision {
        Decision::Commit => "none",
        Decision::Abort(why) => {
            for participant in aborting_members(why) {
                let participant = participant.to_string();
                counter!(PARTICIPANT_ABORTS, "participant" => participant, "cause" => why.cause().name())
                    .increment(1);
            }
            why.cause().name()
        }
    };
    counter!(TRANSACTIONS, "outcome" => decision.outcome(), "reason" => reason, "cause" => cause)
        .increment(1);
}

/// The members to which an abort is attributed: the one that voted No, or those whose votes are missing.
pub(crate) fn aborting_members(why: &AbortReason) -> impl Iterator<Item = &ParticipantId> {
    let (voter, missing) = match why {
        AbortReason::VotedNo { participant, .. } => (Some(participant), None),
        AbortReason::DeadlinePassed { missing } => (None, Some(missing)),
        AbortReason::Requested | AbortReason::Presumed => (None, None),
    };
    voter.into_iter().chain(missing.into_iter().flatten())
}

/// Records the time from the start of a transaction to its decision.
pub(crate) fn record_decision_time(decision: &Decision, time: Duration) {
    histogram!(DECISION_TIME, "outcome" => decision.outcome()).record(time);
}

/// Records the duration of a forced write of Raft's log.
pub(crate) fn record_log_sync(time: Duration) {
    histogram!(LOG_SYNC_TIME).record(time);
}

/// Counts an undecided transaction that is taken over because of an inquiry.
pub(crate) fn count_adoption() {
    counter!(ADOPTED).increment(1);
}

/// Sets whether calls to a participant fail.
pub(crate) fn set_participant_failing(participant: &ParticipantId, fails: bool) {
    gauge!(PARTICIPANT_FAILING, "participant" => participant.to_string()).set(f64::from(u8::from(fails)));
}

/// Increments or decrements the number of failing addresses of a participant with several addresses.
pub(crate) fn set_address_failing(participant: &ParticipantId, fails: bool) {
    let gauge = gauge!(ADDRESSES_FAILING, "participant" => participant.to_string());
    if fails {
        gauge.increment(1.0);
    } else {
        gauge.decrement(1.0);
    }
}

/// The kind of a participant's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Vote,
    Acknowledgement,
}

impl Reply {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Acknowledgement => "acknowledgement",
        }
    }
}

/// Why a participant's reply is ignored.
#[derive(Clone, Copy)]
pub(crate) enum IgnoredReply {
    /// It names another participant, cluster or transaction.
    WrongSender,
    Malformed,
    /// It comes from a generation other than the registered one (R11).
    OtherGeneration,
    /// The participant has restarted since it voted (R11).
    Superseded,
}

impl IgnoredReply {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::WrongSender => "wrong_sender",
            Self::Malformed => "malformed",
            Self::OtherGeneration => "other_generation",
            Self::Superseded => "superseded",
        }
    }
}

pub(crate) fn count_ignored_replies(reply: Reply, why: IgnoredReply, count: usize) {
    counter!(REPLIES_REFUSED, "reply" => reply.label(), "reason" => why.label()).increment(count as u64);
}

/// Counts decisions that were deleted at the end of their retention.
pub(crate) fn count_forgotten(count: usize) {
    counter!(FORGOTTEN).increment(count as u64);
}

/// A broken rule of the protocol (R9).
#[derive(Clone, Copy)]
pub(crate) enum Alarm {
    /// The table gave two decisions for one transaction.
    DecisionChanged,
    /// A participant rejects a decision because it has already recorded a different one.
    DecisionRefused,
}

impl Alarm {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::DecisionChanged => "decision_changed",
            Self::DecisionRefused => "decision_refused",
        }
    }
}

/// Counts an event that an operator has to investigate.
pub(crate) fn count_alarm(alarm: Alarm) {
    counter!(ALARMS, "kind" => alarm.label()).increment(1);
}

/// Counts a new leader that this node has seen.
pub(crate) fn count_leader_change() {
    counter!(LEADER_CHANGES).increment(1);
}
