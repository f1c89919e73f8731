//! When a member tells the leader that it has applied a commit, ahead of its acknowledgement.
//!
//! The notice only releases the [answer to the initiator](crate::coordinator::AnswerWhen). It promises
//! nothing about durability: after a crash the branch may be in doubt again, and commits once more.

use crate::mutants::{self, Mutant};
use crate::{Branch, BranchPhase};

/// The progress of the resource manager's `commit` for a branch that is committing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CommitCall {
    /// The call has not succeeded yet.
    #[default]
    Pending,
    /// The call has returned, so readers see the effects. They may still await a forced write.
    Returned,
}

/// Whether the pending deliveries of a Commit get the notice that it is applied. A finished branch has none:
/// it acknowledges at once.
pub fn is_notice_due(branch: &Branch, call: CommitCall) -> bool {
    match branch.phase() {
        BranchPhase::Committing(_) => call == CommitCall::Returned || mutants::is_on(Mutant::M40),
        phase => matches!(phase, BranchPhase::Recording { .. }),
    }
}
