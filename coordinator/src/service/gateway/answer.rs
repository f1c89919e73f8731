//! Outcomes as JSON.
//!
//! A body is made only of what the cluster has recorded, so a repeated request gets the same bytes. The members
//! that have not applied a commit yet change over time, so a header names them.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use serde_json::value::RawValue;
use unanimo_core::attempt::{Attempt, Standing};
use unanimo_core::{AbortReason, Cause, Decision, Output, ParticipantId, Reason, TransactionId, Vote};
use unanimo_proto::{MalformedMessage, Outcome, identity, transaction_from_wire, v1};

use super::Problem;
use super::response::{Response, json_response};

const UNAPPLIED: &str = "unanimo-unapplied";

/// The answer about a transaction or a key.
pub(super) struct Answer {
    pub(super) state: State,
    /// The cluster's identity, or empty.
    identity: String,
    unapplied: String,
}

/// The body of an answer.
#[derive(Serialize)]
#[serde(tag = "outcome", rename_all = "lowercase")]
pub(super) enum State {
    Committed(Commit),
    Aborted(Abort),
    Undecided { transaction: String },
    Unused { key: String },
    Begun(super::interactive::NewTransaction),
}

#[derive(Serialize)]
pub(super) struct Commit {
    transaction: String,
    results: BTreeMap<String, Box<RawValue>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    results_base64: BTreeMap<String, String>,
    /// The initiator's own.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result_base64: Option<String>,
}

#[derive(Serialize)]
pub(super) struct Abort {
    #[serde(serialize_with = "as_text")]
    pub(super) transaction: TransactionId,
    #[serde(serialize_with = "as_text")]
    pub(super) cause: Cause,
    may_pass: bool,
    #[serde(rename = "final")]
    pub(super) is_final: bool,
    /// The member that voted No, or the first that did not vote in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    participant: Option<String>,
    pub(super) message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal_base64: Option<String>,
}

/// The fields that all replies with an outcome have.
pub(super) struct Reply {
    pub(super) transaction: String,
    pub(super) outcome: Option<v1::Outcome>,
    pub(super) key_state: Option<v1::KeyState>,
    pub(super) identity: String,
}

macro_rules! replies {
    ($($message:ty),*) => {$(
        impl From<$message> for Reply {
            fn from(reply: $message) -> Self {
                Self {
                    transaction: reply.transaction,
                    outcome: reply.outcome,
                    key_state: reply.key_state,
                    identity: reply.identity,
                }
            }
        }
    )*};
}

replies!(
    v1::SubmitReply,
    v1::CommitTransactionReply,
    v1::AbortTransactionReply
);

impl Answer {
    pub(super) fn new(state: State, identity: String) -> Self {
        let unapplied = String::new();
        Self {
            state,
            identity,
            unapplied,
        }
    }

    pub(super) fn decided(reply: impl Into<Reply>) -> Result<Self, Problem> {
        Self::parse(reply.into()).map_err(Problem::unreadable_reply)
    }

    fn parse(reply: Reply) -> Result<Self, MalformedMessage> {
        let transaction = transaction_from_wire(&reply.transaction)?;
        let outcome = reply.outcome.unwrap_or_default();
        let (results, unapplied) = (outcome.results()?, outcome.unapplied()?.unwrap_or_default());
        let Outcome(decision) = Some(outcome).try_into()?;
        let (standing, own_vote) = match reply.key_state {
            Some(state) => v1::KeyState::parse(Some(state)),
            None => (Attempt::OneShot.standing(&decision), Vote::Yes),
        };
        let state = match decision {
            Decision::Commit => State::Committed(Commit::new(transaction, &results, own_vote.result())),
            Decision::Abort(reason) => State::Aborted(Abort::new(transaction, &reason, standing, &own_vote)),
        };
        let unapplied: Vec<_> = unapplied.iter().map(ParticipantId::as_str).collect();
        Ok(Self {
            state,
            identity: reply.identity,
            unapplied: unapplied.join(", "),
        })
    }

    pub(super) fn into_response(self) -> Response {
        let mut response = json_response(StatusCode::OK, "application/json", &self.state);
        for (name, value) in [(identity::CLUSTER, self.identity), (UNAPPLIED, self.unapplied)] {
            if !value.is_empty()
                && let Ok(value) = HeaderValue::try_from(value)
            {
                response.headers_mut().insert(name, value);
            }
        }
        response
    }
}

impl State {
    /// Whether this is the answer for good.
    pub(super) fn is_final(&self) -> bool {
        matches!(
            self,
            Self::Committed(_) | Self::Aborted(Abort { is_final: true, .. })
        )
    }
}

impl Commit {
    fn new(transaction: TransactionId, all: &unanimo_core::Results, own: Option<&Output>) -> Self {
        let (mut results, mut results_base64) = (BTreeMap::new(), BTreeMap::new());
        for (member, result) in all {
            let (json, base64) = json_or_base64(Some(result));
            results.extend(json.map(|json| (member.to_string(), json)));
            results_base64.extend(base64.map(|base64| (member.to_string(), base64)));
        }
        let (result, result_base64) = json_or_base64(own);
        Self {
            transaction: transaction.into(),
            results,
            results_base64,
            result,
            result_base64,
        }
    }
}

impl Abort {
    fn new(transaction: TransactionId, reason: &AbortReason, standing: Standing, own_vote: &Vote) -> Self {
        let (participant, no) = match (own_vote, reason) {
            (Vote::No { reason }, _) => (None, Some(reason)),
            (_, AbortReason::VotedNo { participant, reason }) => (Some(participant), Some(reason)),
            (_, AbortReason::DeadlinePassed { missing }) => (missing.iter().next(), None),
            (_, AbortReason::Requested | AbortReason::Presumed) => (None, None),
        };
        let cause = no.map_or(reason.cause(), Reason::cause);
        let (refusal, refusal_base64) = json_or_base64(no.and_then(Reason::value));
        Self {
            transaction,
            cause,
            may_pass: cause.may_pass(),
            is_final: standing == Standing::Final,
            participant: participant.map(ToString::to_string),
            message: no.map_or_else(|| reason.to_string(), ToString::to_string),
            refusal,
            refusal_base64,
        }
    }

    /// Gives an abort that the request has asked for the reason that it had.
    pub(super) fn explain(&mut self, participant: Option<&ParticipantId>, reason: &Reason) {
        if self.cause != Cause::Requested {
            return;
        }
        let standing = match reason.cause() {
            Cause::Refused => Standing::Final,
            _ => Standing::Open,
        };
        *self = Self {
            participant: participant.map(ToString::to_string),
            ..Self::new(
                self.transaction,
                &AbortReason::Requested,
                standing,
                &reason.clone().into(),
            )
        };
    }
}

/// A value as it is if it is JSON, and otherwise in Base64.
fn json_or_base64(value: Option<&Output>) -> (Option<Box<RawValue>>, Option<String>) {
    match value.map(|value| (value, value.parse())) {
        Some((_, Ok(json))) => (Some(json), None),
        Some((value, Err(_))) => (None, Some(BASE64_STANDARD.encode(value.as_bytes()))),
        None => (None, None),
    }
}

fn as_text<S: serde::Serializer>(value: &impl std::fmt::Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}
