//! Read access to the state of a branch, for the participant that runs it.

use super::{Branch, BranchInput, Finish, Phase, PrepareRequest};
use crate::{PromiseState, Timestamp};

impl Branch {
    /// Whether the branch has begun and not finished. The number of such branches is limited (R14).
    pub fn is_in_flight(&self) -> bool {
        !matches!(self.phase, Phase::Unknown | Phase::Finished(_))
    }

    /// Whether the branch has ended.
    pub fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Finished(_))
    }

    /// Whether the branch has ended without effects or a record. Such a branch exists in memory only.
    pub fn is_read_only(&self) -> bool {
        matches!(self.phase, Phase::Finished(Finish::ReadOnly { .. }))
    }

    /// The state of the branch's promise. None if the branch has not promised, or has aborted.
    pub fn promise_state(&self) -> Option<PromiseState> {
        match &self.phase {
            Phase::Prepared(_) => Some(PromiseState::InDoubt),
            Phase::Committing(_) | Phase::Recording { .. } | Phase::Finished(Finish::Committed { .. }) => {
                Some(PromiseState::Committed)
            }
            Phase::Unknown
            | Phase::Joining { .. }
            | Phase::Joined { .. }
            | Phase::Interrupted { .. }
            | Phase::Preparing(_)
            | Phase::Cancelling
            | Phase::Promising(_)
            | Phase::Aborting { .. }
            | Phase::Finished(Finish::Aborted { .. } | Finish::ReadOnly { .. }) => None,
        }
    }

    /// The request on which the resource manager is voting.
    pub fn voting_on(&self) -> Option<&PrepareRequest> {
        match &self.phase {
            Phase::Preparing(request) => Some(request),
            _ => None,
        }
    }

    /// The deadline at which the branch aborts its joined work.
    pub fn join_deadline(&self) -> Option<Timestamp> {
        match &self.phase {
            Phase::Joining { request, .. } => Some(request.deadline),
            Phase::Joined { deadline, .. } => Some(*deadline),
            Phase::Unknown
            | Phase::Interrupted { .. }
            | Phase::Preparing(_)
            | Phase::Cancelling
            | Phase::Promising(_)
            | Phase::Prepared(_)
            | Phase::Committing(_)
            | Phase::Aborting { .. }
            | Phase::Recording { .. }
            | Phase::Finished(_) => None,
        }
    }

    /// Deadline of the voting phase that this input begins, or that the branch is in.
    pub fn voting_deadline(&self, input: &BranchInput) -> Option<Timestamp> {
        match (input, &self.phase) {
            (BranchInput::Prepare(request), _) | (_, Phase::Preparing(request)) => Some(request.deadline),
            _ => None,
        }
    }
}
