//! The branches in the memory of a process are a cache of the shared journal. This module decides which of
//! them may be stale.
//!
//! A branch without a promise knows only the work of its own process, and that work may repeat a transaction
//! that another process has promised or committed. A promise or commit in memory may be missing from a
//! database that has failed over.

use super::vote::{is_inherited, repeats_yes};
use crate::mutants::{self, Mutant};
use crate::reason::ABORTED;
use crate::table::ClusterIdentity;
use crate::{Branch, BranchEffect, BranchInput, BranchPhase, Finish, Generation, Reason, Timestamp, Vote};

/// A branch in the memory of a process, with the origin of its state.
#[derive(Clone, Copy, Debug)]
pub struct CachedBranch<'a> {
    /// The state machine.
    pub branch: &'a Branch,
    /// The generation in which this process has written or read the promise.
    pub promised_in: Option<Generation>,
    /// The only cluster whose decision for the promise another process may be applying.
    pub promised_to: Option<ClusterIdentity>,
    /// The generation in which this process has synced the commit.
    pub synced_in: Option<Generation>,
    /// The journal's current generation.
    pub generation: Generation,
    /// The cluster that the participant belongs to.
    pub identity: Option<ClusterIdentity>,
}

/// Whether a state that was read from the journal replaces the branch in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// It does: the branch in memory is only a hint.
    Allowed,
    /// The branch stays, because it is newer than the state read.
    Stale,
    /// The branch stays, because this process still works on it. It may vote No although the journal has a
    /// promise.
    Unresolved,
}

impl CachedBranch<'_> {
    /// Whether the journal has to be read before a coordinator's message. If not, the caller applies the
    /// input to the same state with the same `now`.
    pub fn needs_lookup(&self, input: &BranchInput, now: Timestamp) -> bool {
        let is_vote = matches!(input, BranchInput::Prepare(_));
        match self.branch.phase() {
            BranchPhase::Finished(Finish::Committed { .. }) => !is_vote && !self.is_synced(),
            BranchPhase::Prepared(_) => repeats_yes(self.branch, input) || (is_vote && self.is_outdated()),
            _ => may_contradict_peer(self.branch, input, now),
        }
    }

    /// Whether the next read of the journal has to find this branch's promise, or its commit. Ask before the
    /// read: a promise that is made during the read may be missing from it. An outdated promise is dropped
    /// instead, so that a Prepare can run its operation again.
    pub fn expects_promise(&self, input: &BranchInput) -> bool {
        repeats_yes(self.branch, input) && !self.is_outdated()
    }

    /// Whether a state from the journal replaces this branch.
    pub fn replacement(&self) -> Replacement {
        let is_hint = match self.branch.phase() {
            BranchPhase::Finished(Finish::Committed { .. }) => !self.is_synced(),
            BranchPhase::Unknown | BranchPhase::Finished(_) => true,
            BranchPhase::Prepared(_) => self.is_outdated(),
            phase if is_unresolved(phase) => return Replacement::Unresolved,
            _ => false,
        };
        match is_hint {
            true => Replacement::Allowed,
            false => Replacement::Stale,
        }
    }

    /// A promise of an earlier generation may be missing from the database, and an inherited one may have a
    /// decision that this process has not seen.
    fn is_outdated(&self) -> bool {
        self.promised_in != Some(self.generation) || is_inherited(self.promised_to, self.identity)
    }

    /// The database may lack a commit that this process has not synced in the current generation.
    fn is_synced(&self) -> bool {
        self.synced_in == Some(self.generation)
    }
}

/// Whether this process works on a branch that it has not promised. Once the work has ended, the branch can
/// take over a promise.
pub(super) fn is_unresolved(phase: &BranchPhase) -> bool {
    matches!(
        phase,
        BranchPhase::Joining { .. }
            | BranchPhase::Joined { .. }
            | BranchPhase::Interrupted { .. }
            | BranchPhase::Preparing(_)
            | BranchPhase::Aborting { .. }
    )
}

/// Whether the branch's answer to this input could contradict another process.
fn may_contradict_peer(branch: &Branch, input: &BranchInput, now: Timestamp) -> bool {
    if branch.promise_state().is_some() {
        return false;
    }
    match input {
        BranchInput::Prepare(_) => branch.is_finished() || declines(branch, input, now),
        BranchInput::Commit { .. } => !mutants::is_on(Mutant::F5),
        // Another process may hold joined work. A first operation that is still running may not have the
        // lock.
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

/// Whether the branch would vote No or ReadOnly without a decision or a call to the resource manager. This
/// function dry-runs the state machine, so that these cases are not listed a second time.
fn declines(branch: &Branch, prepare: &BranchInput, now: Timestamp) -> bool {
    let (_, effects) = branch.clone().step(prepare.clone(), now);
    effects.iter().any(|effect| match effect {
        BranchEffect::Vote(vote) | BranchEffect::Answer(vote) => {
            !matches!(vote, Vote::No { reason } if *reason == Reason::from(ABORTED))
        }
        _ => false,
    })
}
