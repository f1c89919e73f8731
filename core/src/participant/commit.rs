//! What a member does and reports when it commits a branch.
//!
//! A member reports twice. As soon as readers see the commit, it sends a notice, which only releases the
//! [answer to the initiator](crate::coordinator::AnswerWhen). The notice promises nothing about durability:
//! after a crash the branch may be in doubt again, and gets the Commit once more, which must not take effect
//! twice (R9).
//!
//! Once the commit is durable, the member acknowledges it, and the cluster may forget the decision (R7). So
//! the acknowledgement carries a witness, by which the cluster refuses a copy of the data that lacks the
//! commit (R11).

use crate::mutants::{self, Mutant};
use crate::table::Witness;
use crate::{Branch, BranchPhase, Generation, Position};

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

/// The witness of an acknowledged Commit: the durable end of the journal. Every later generation has to
/// register with at least this position.
///
/// None until the Registered record of this start is durable: without that record, the next start would
/// register with an earlier position, the end of the journal before this start. The participant must not
/// acknowledge the Commit yet, because the cluster may forget an acknowledged decision (R7).
pub fn commit_witness(is_registered: bool, generation: Generation, durable: Position) -> Option<Witness> {
    is_registered.then_some(Witness {
        generation,
        position: durable,
    })
}

/// The witness of a commit in a shared journal: the result of a later sync, if that sync ran in the
/// generation in which the commit began.
///
/// None if the database server has changed in between. A promoted standby may still have the promise, so the
/// commit has to be repeated.
pub fn shared_commit_witness(began_in: Generation, synced: Witness) -> Option<Witness> {
    (synced.generation == began_in).then_some(synced)
}

/// Whether a service must apply a commit. A commit is redelivered after a crash or a lost reply, and must not
/// take effect twice (R9).
pub fn must_apply(is_applied: bool) -> bool {
    !is_applied || mutants::is_on(Mutant::M17)
}
