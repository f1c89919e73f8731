//! Decides whether a process has to read the shared journal before it passes a message to its branch.
//!
//! A branch without a promise knows only the work of its own process, and that work may repeat a transaction that another process has
//! promised or committed.

use crate::values::refusal::ABORTED;
use crate::{Branch, BranchEffect, BranchInput, BranchPhase, Timestamp, Vote};

/// Whether the branch's answer to this input could contradict another process. If the result is false, the caller applies the input to the
/// same state with the same `now`.
pub fn may_contradict_peer(branch: &Branch, input: &BranchInput, now: Timestamp) -> bool {
    if branch.promise_state().is_some() {
        return false;
    }
    match input {
        BranchInput::Prepare(_) => branch.is_finished() || declines(branch, input, now),
        BranchInput::Commit { .. } => true,
        // Another process may hold joined work. A first operation that is still running may not have the lock.
        BranchInput::Abort => {
            !branch.is_in_flight() || matches!(branch.phase(), BranchPhase::Joining { done: None, .. })
        }
        BranchInput::Join(_)
        | BranchInput::DeadlinePassed
        | BranchInput::Superseded
        | BranchInput::Resolved(_)
        | BranchInput::Recorded
        | BranchInput::Answered { .. }
        | BranchInput::Applied
        | BranchInput::TimerFired => false,
    }
}

/// Whether the branch would vote No or ReadOnly without a decision or a call to the resource manager. This function dry-runs the state
/// machine, so that these cases are not listed a second time.
fn declines(branch: &Branch, prepare: &BranchInput, now: Timestamp) -> bool {
    let (_, effects) = branch.clone().step(prepare.clone(), now);
    effects.iter().any(|effect| match effect {
        BranchEffect::Vote(vote) | BranchEffect::Answer(vote) => {
            !matches!(vote, Vote::No { reason } if reason == ABORTED)
        }
        _ => false,
    })
}
