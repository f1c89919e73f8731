//! The members' reports about their promises, in a transaction that a lost cluster may have decided.
//!
//! The votes alone cannot decide such a transaction: a read-only member that has forgotten it votes No even if the others have committed.
//! So the leader decides by the reports.

use std::collections::BTreeMap;

use crate::{Members, ParticipantId};

/// The state of a promise, which the participant reports in a Yes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PromiseState {
    /// The participant knows no decision.
    InDoubt,
    /// The participant knows that the decision is Commit, and may have applied it.
    Committed,
}

/// The states that the voters have reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PromiseReports(BTreeMap<ParticipantId, Option<PromiseState>>);

impl PromiseReports {
    /// Adds the report of a vote. Participants of earlier versions send `None`.
    pub(crate) fn add(&mut self, participant: ParticipantId, state: Option<PromiseState>) {
        self.0.insert(participant, state);
    }

    /// Removes the reports of these members, whose votes are requested again.
    pub(crate) fn withdraw(&mut self, participants: &Members) {
        self.0.retain(|member, _| !participants.contains(member));
    }

    /// Whether a member knows that the decision is Commit.
    pub fn prove_commit(&self) -> bool {
        self.0
            .values()
            .any(|state| *state == Some(PromiseState::Committed))
    }

    /// Whether the reports prove that none of `members` has committed. `inquired` are the members that have inquired about the transaction.
    pub fn exclude_commit(&self, members: &Members, inquired: &Members) -> bool {
        members.iter().all(|member| match self.0.get(member) {
            Some(Some(state)) => *state == PromiseState::InDoubt,
            // A participant of an earlier version is a single process, so its inquiry proves that it has not committed.
            Some(None) => inquired.contains(member),
            // The member has not voted. An inquiry would prove nothing, because another of its processes may have committed.
            None => false,
        })
    }
}
