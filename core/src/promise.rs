//! The members' reports about their promises, in a transaction that a lost cluster may have decided.
//!
//! The votes alone cannot decide such a transaction: a read-only member that has forgotten it votes No even
//! if the others have committed. So the leader decides by the reports.

use std::collections::BTreeMap;

use crate::{Cause, Members, ParticipantId, Vote};

/// The state of a promise, which the participant reports in a Yes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PromiseState {
    /// The participant knows no decision.
    InDoubt,
    /// The participant knows that the decision is Commit, and may have applied it.
    Committed,
}

/// The evidence in one vote about the member's branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PromiseReport {
    State(PromiseState),
    /// The member has no promise, or does not report its state.
    Absent,
    /// The branch belongs to another request under the id (R12).
    OtherRequest,
}

impl PromiseReport {
    pub(crate) fn of(vote: &Vote, state: Option<PromiseState>) -> Self {
        match vote {
            Vote::No { reason } if reason.cause() == Cause::OtherRequest => Self::OtherRequest,
            Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly | Vote::No { .. } => {
                state.map_or(Self::Absent, Self::State)
            }
        }
    }
}

/// The states that the voters have reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PromiseReports(BTreeMap<ParticipantId, PromiseReport>);

impl PromiseReports {
    pub(crate) fn add(&mut self, participant: ParticipantId, report: PromiseReport) {
        self.0.insert(participant, report);
    }

    /// Removes the reports of these members, whose votes are requested again.
    pub(crate) fn withdraw(&mut self, participants: &Members) {
        self.0.retain(|member, _| !participants.contains(member));
    }

    /// Whether a member knows that the decision is Commit.
    pub(crate) fn prove_commit(&self) -> bool {
        self.0
            .values()
            .any(|report| *report == PromiseReport::State(PromiseState::Committed))
    }

    /// Whether the reports prove that none of `members` has committed.
    pub(crate) fn exclude_commit(&self, members: &Members) -> bool {
        // The lost cluster may have committed the other request, and a record of this one would keep that
        // request's members in doubt.
        if self
            .0
            .values()
            .any(|report| *report == PromiseReport::OtherRequest)
        {
            return false;
        }
        let in_doubt = PromiseReport::State(PromiseState::InDoubt);
        members.iter().all(|member| self.0.get(member) == Some(&in_doubt))
    }
}
