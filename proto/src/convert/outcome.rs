//! Outcomes for initiators, and the reasons of aborts.

use unanimo_core::coordinator::AnswerWhen;
use unanimo_core::{AbortReason, Decision, Members, Results};

use super::outputs::{cause_to_wire, reason_of_parts, results_from_wire, results_to_wire, value_to_wire};
use super::{MalformedMessage, members_to_wire, names_from_wire, participant_from_wire};
use crate::v1;

/// A definite outcome, in the reply to an initiator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome(pub Decision);

impl From<Outcome> for v1::Outcome {
    fn from(Outcome(decision): Outcome) -> Self {
        let outcome = match decision {
            Decision::Commit => v1::outcome::Outcome::Committed(v1::Committed::default()),
            Decision::Abort(reason) => v1::outcome::Outcome::Aborted(aborted_to_wire(reason)),
        };
        Self {
            outcome: Some(outcome),
        }
    }
}

impl TryFrom<Option<v1::Outcome>> for Outcome {
    type Error = MalformedMessage;

    fn try_from(outcome: Option<v1::Outcome>) -> Result<Self, MalformedMessage> {
        match outcome.and_then(|outcome| outcome.outcome) {
            Some(v1::outcome::Outcome::Committed(_)) => Ok(Self(Decision::Commit)),
            Some(v1::outcome::Outcome::Aborted(aborted)) => {
                Ok(Self(Decision::Abort(reason_from_wire(aborted)?)))
            }
            None => Err(MalformedMessage::Missing { field: "outcome" }),
        }
    }
}

impl v1::Outcome {
    /// A commit with its results. If its answer has waited for the members, `unapplied` are those that have
    /// not applied it in time.
    pub fn committed(results: &Results, unapplied: Option<&Members>) -> Self {
        let committed = v1::Committed {
            visibility: unapplied.map(|unapplied| v1::committed::Visibility {
                unapplied: members_to_wire(unapplied),
            }),
            results: results_to_wire(results),
        };
        Self {
            outcome: Some(v1::outcome::Outcome::Committed(committed)),
        }
    }

    /// The results of a commit. Empty for an abort.
    ///
    /// # Errors
    ///
    /// A name is malformed.
    pub fn results(&self) -> Result<Results, MalformedMessage> {
        match &self.outcome {
            Some(v1::outcome::Outcome::Committed(committed)) => results_from_wire(committed.results.clone()),
            Some(v1::outcome::Outcome::Aborted(_)) | None => Ok(Results::new()),
        }
    }

    /// The members that have not applied the commit in time. None for an abort, and for an answer that has
    /// not waited.
    ///
    /// # Errors
    ///
    /// A name is malformed.
    pub fn unapplied(&self) -> Result<Option<Members>, MalformedMessage> {
        let Some(v1::outcome::Outcome::Committed(v1::Committed {
            visibility: Some(visibility),
            ..
        })) = &self.outcome
        else {
            return Ok(None);
        };
        let names = visibility
            .unapplied
            .iter()
            .map(|name| participant_from_wire(name));
        names.collect::<Result<_, _>>().map(Some)
    }
}

impl From<AnswerWhen> for v1::AnswerWhen {
    fn from(when: AnswerWhen) -> Self {
        match when {
            AnswerWhen::Applied => Self::Unspecified,
            AnswerWhen::Decided => Self::Decided,
        }
    }
}

impl From<v1::AnswerWhen> for AnswerWhen {
    fn from(when: v1::AnswerWhen) -> Self {
        match when {
            v1::AnswerWhen::Unspecified => Self::Applied,
            v1::AnswerWhen::Decided => Self::Decided,
        }
    }
}

pub(super) fn aborted_to_wire(reason: AbortReason) -> v1::Aborted {
    use v1::abort_reason::{DeadlinePassed, Presumed, Reason, Requested, VotedNo};
    let later = if reason.may_succeed_later() {
        v1::aborted::Later::MaySucceed
    } else {
        v1::aborted::Later::Refused
    };
    let cause = cause_to_wire(reason.cause());
    let reason = match reason {
        AbortReason::VotedNo { participant, reason } => Reason::VotedNo(VotedNo {
            participant: participant.as_str().into(),
            reason: reason.to_string(),
            value: value_to_wire(&reason),
        }),
        AbortReason::DeadlinePassed { missing } => Reason::DeadlinePassed(DeadlinePassed {
            missing: members_to_wire(&missing),
        }),
        AbortReason::Requested => Reason::Requested(Requested {}),
        AbortReason::Presumed => Reason::Presumed(Presumed {}),
    };
    v1::Aborted {
        reason: Some(v1::AbortReason { reason: Some(reason) }),
        later: later.into(),
        cause,
    }
}

pub(super) fn reason_from_wire(aborted: v1::Aborted) -> Result<AbortReason, MalformedMessage> {
    use v1::abort_reason::Reason;
    let missing = MalformedMessage::Missing { field: "reason" };
    Ok(
        match aborted.reason.and_then(|reason| reason.reason).ok_or(missing)? {
            Reason::VotedNo(no) => AbortReason::VotedNo {
                participant: participant_from_wire(&no.participant)?,
                reason: reason_of_parts(no.reason, aborted.cause, no.value),
            },
            Reason::DeadlinePassed(passed) => AbortReason::DeadlinePassed {
                missing: names_from_wire("missing", &passed.missing)?,
            },
            Reason::Requested(_) => AbortReason::Requested,
            Reason::Presumed(_) => AbortReason::Presumed,
        },
    )
}
