//! What a transaction answers: results, the reasons of No votes, and the state of an idempotency key.

use std::collections::BTreeMap;

use bytes::Bytes;
use unanimo_core::attempt::{Attempt, Standing};
use unanimo_core::{Cause, Decision, Output, Reason, Results, Vote};

use super::{MalformedMessage, participant_from_wire};
use crate::v1;
use crate::v1::prepare_reply::No;

const CAUSES: [(Cause, v1::Cause); Cause::ALL.len()] = [
    (Cause::Refused, v1::Cause::Refused),
    (Cause::Busy, v1::Cause::Busy),
    (Cause::Failed, v1::Cause::Failed),
    (Cause::NotUnderstood, v1::Cause::NotUnderstood),
    (Cause::Deadline, v1::Cause::Deadline),
    (Cause::WorkLost, v1::Cause::WorkLost),
    (Cause::Ended, v1::Cause::Ended),
    (Cause::OtherRequest, v1::Cause::OtherRequest),
    (Cause::Requested, v1::Cause::Requested),
];

pub(crate) fn cause_to_wire(cause: Cause) -> i32 {
    let known = CAUSES.iter().find(|(known, _)| *known == cause);
    known.map_or(v1::Cause::Failed, |(_, wire)| *wire).into()
}

pub(crate) fn value_to_wire(reason: &Reason) -> Option<Bytes> {
    reason.value().map(Output::to_shared)
}

/// Puts a reason together from the fields of a message or record. A cause of a later version counts as a
/// failure, which is neither final nor retried at once.
pub(crate) fn reason_of_parts(text: String, cause: i32, value: Option<Bytes>) -> Reason {
    let known = CAUSES.iter().find(|(_, wire)| i32::from(*wire) == cause);
    let reason = match cause {
        0 => Reason::of_record(text),
        _ => Reason::new(known.map_or(Cause::Failed, |(known, _)| *known), text),
    };
    match (reason.cause(), value) {
        (Cause::Refused, Some(value)) => Reason::refused_with(reason.text(), Output::new(value)),
        _ => reason,
    }
}

impl From<&Reason> for No {
    fn from(reason: &Reason) -> Self {
        Self {
            reason: reason.to_string(),
            cause: cause_to_wire(reason.cause()),
            value: value_to_wire(reason),
        }
    }
}

impl From<No> for Reason {
    fn from(no: No) -> Self {
        reason_of_parts(no.reason, no.cause, no.value)
    }
}

pub(crate) fn results_to_wire(results: &Results) -> BTreeMap<String, Bytes> {
    let results = results.iter();
    results
        .map(|(member, result)| (member.to_string(), result.to_shared()))
        .collect()
}

pub(crate) fn results_from_wire(results: BTreeMap<String, Bytes>) -> Result<Results, MalformedMessage> {
    let parse =
        |(member, result): (String, Bytes)| Ok((participant_from_wire(&member)?, Output::new(result)));
    results.into_iter().map(parse).collect()
}

/// The result and the refusal in an initiator's own vote.
pub fn initiator_vote_to_wire(vote: &Vote) -> (Option<Bytes>, Option<No>) {
    match vote {
        Vote::No { reason } => (None, Some(reason.into())),
        Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly => (vote.result().map(Output::to_shared), None),
    }
}

/// The reverse of [`initiator_vote_to_wire`].
pub fn initiator_vote_from_wire(result: Option<Bytes>, refusal: Option<No>) -> Vote {
    match refusal {
        Some(refusal) => Reason::from(refusal).into(),
        None => Vote::promising(result.map(Output::new)),
    }
}

impl v1::KeyState {
    /// The state of a key whose latest attempt has this decision.
    pub fn of(attempt: &Attempt, decision: &Decision) -> Self {
        let (result, refusal) = match attempt {
            Attempt::Interactive { vote, .. } => initiator_vote_to_wire(vote),
            Attempt::Only | Attempt::OneShot => (None, None),
        };
        let standing = match attempt.standing(decision) {
            Standing::Final => v1::key_state::Standing::Final,
            Standing::Open => v1::key_state::Standing::Open,
        };
        Self {
            standing: standing.into(),
            result: result.filter(|_| decision.is_commit()),
            refusal,
        }
    }

    /// The standing of the key, and the initiator's own vote. A key is open only if the reply says so.
    pub fn parse(state: Option<Self>) -> (Standing, Vote) {
        let state = state.unwrap_or_default();
        let standing = match state.standing() {
            v1::key_state::Standing::Open => Standing::Open,
            v1::key_state::Standing::Final | v1::key_state::Standing::Unspecified => Standing::Final,
        };
        (standing, initiator_vote_from_wire(state.result, state.refusal))
    }
}
