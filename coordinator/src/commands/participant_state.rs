//! What may be said about a participant, given what the leader reports.
//!
//! The leader calls a participant only for transactions. Its last reply may therefore be hours old, and says
//! nothing about the present.

use std::fmt::Write as _;

use unanimo_proto::v1::{self, participant_status::Health};

use super::text::{format_age, format_count};

/// A participant counts as answering for this long after a reply.
const ANSWERING_MS: u64 = 10_000;
/// Two renewals of a registration are missing after this time.
const SILENT_MS: u64 = 60_000;

/// The most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ParticipantState {
    /// Calls to it fail.
    Failing(Health),
    /// Calls succeed, but most of its votes are a No by accident.
    Aborting,
    /// It has neither replied nor registered for a long time. That is no problem as long as no transaction
    /// needs it, and participants in other languages need not renew their registration.
    Silent,
    Answering,
    /// It has not been called lately.
    Idle,
    /// Only a leader knows the state.
    Unknown,
}

impl ParticipantState {
    /// `leader` is the status of the leader that has reported the participant.
    pub(super) fn of(known: &v1::ParticipantStatus, leader: Option<&v1::GetStatusReply>) -> Self {
        let Some(leader) = leader else {
            return Self::Unknown;
        };
        match known.health() {
            Health::Unspecified | Health::Answering => {}
            failure => return Self::Failing(failure),
        }
        if trouble(known).is_some() {
            Self::Aborting
        } else if last_contact_ms(known).unwrap_or(leader.observed_ms) > SILENT_MS {
            Self::Silent
        } else if known.health() == Health::Answering && known.replied_ms.unwrap_or(0) <= ANSWERING_MS {
            Self::Answering
        } else {
            Self::Idle
        }
    }

    /// The name in JSON.
    pub(super) fn name(self) -> String {
        match self {
            Self::Failing(failure) => return failure.as_str_name().to_lowercase(),
            Self::Aborting => "aborting",
            Self::Silent => "silent",
            Self::Answering => "answering",
            Self::Idle => "idle",
            Self::Unknown => "unknown",
        }
        .to_owned()
    }

    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Failing(Health::Errors) => "replies with errors",
            Self::Failing(Health::FaultyReplies) => "breaks the protocol",
            Self::Failing(Health::NoVote) => "does not vote in time",
            Self::Failing(Health::Unavailable | Health::Unspecified | Health::Answering) => "unavailable",
            Self::Aborting => "aborts most transactions",
            Self::Silent => "silent",
            Self::Answering => "answering",
            Self::Idle => "idle",
            Self::Unknown => "unknown: no leader answers",
        }
    }

    /// The problem of a participant in this state, if it needs attention.
    pub(super) fn problem(self, known: &v1::ParticipantStatus) -> Option<String> {
        let name = &known.participant;
        match self {
            Self::Failing(_) => Some(format!("participant {name} fails: {}", known.last_error)),
            Self::Aborting => Some(format!(
                "participant {name} {}: {}",
                self.words(),
                trouble(known)?
            )),
            Self::Silent | Self::Answering | Self::Idle | Self::Unknown => None,
        }
    }
}

pub(super) fn trouble(known: &v1::ParticipantStatus) -> Option<&str> {
    known.outcomes.as_ref()?.trouble.as_deref()
}

pub(super) fn last_contact_ms(known: &v1::ParticipantStatus) -> Option<u64> {
    known.replied_ms.into_iter().chain(known.registered_ms).min()
}

/// The line of a participant in a status. Without a leader it has only the registration.
pub(super) fn describe_participant(
    known: &v1::ParticipantStatus,
    leader: Option<&v1::GetStatusReply>,
) -> String {
    let mut text = format!(
        "participant  {} at {} (start {}, journal {})",
        known.participant, known.address, known.generation, known.position
    );
    let Some(status) = leader else { return text };
    // Writing to a string does not fail.
    if !known.failing_addresses.is_empty() {
        let _ = write!(text, ", not called at {}", known.failing_addresses.join(", "));
    }
    let state = ParticipantState::of(known, leader);
    let _ = write!(text, ", {}", state.words());
    if let ParticipantState::Failing(_) = state {
        let _ = write!(text, " for {}", format_age(known.since_ms));
    }
    if let Some(contact) = last_contact_ms(known) {
        let _ = write!(text, ", last contact {} ago", format_age(contact));
    } else if status.observed_ms > 0 {
        let observed = format_age(status.observed_ms);
        let _ = write!(text, ", no contact in the {observed} of this leader");
    }
    if let ParticipantState::Failing(_) = state {
        if known.overdue_votes > 0 {
            let waiting = format_count(known.overdue_votes, "transaction waits", "transactions wait");
            let _ = write!(text, ", {waiting} for its vote");
        }
        let _ = write!(text, ": {}", known.last_error);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_reply_is_no_sign_of_life() {
        let leader = v1::GetStatusReply {
            observed_ms: 3_600_000,
            ..Default::default()
        };
        for (replied_ms, registered_ms, words) in [
            (Some(900), None, "answering, last contact 900ms ago"),
            (Some(600_000), Some(2000), "idle, last contact 2s ago"),
            (Some(600_000), Some(590_000), "silent, last contact 9m 50s ago"),
            (None, None, "silent, no contact in the 1h 0m of this leader"),
        ] {
            let health = replied_ms.map_or(Health::Unspecified, |_| Health::Answering);
            let known = v1::ParticipantStatus {
                health: health.into(),
                replied_ms,
                registered_ms,
                ..Default::default()
            };
            let line = describe_participant(&known, Some(&leader));
            assert!(line.ends_with(words), "{line}");
        }
    }
}
