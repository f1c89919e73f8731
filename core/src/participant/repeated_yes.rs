//! A Yes is repeated only if the promise is still there (R3).
//!
//! An administrator may roll back a prepared transaction in the database, which the branch in memory does not
//! notice. A new leader then requests the vote again. If the branch repeated its Yes, the other members would
//! commit without this one. So the participant asks its database first, and answers No if that has neither
//! the promise nor its commit.
//!
//! The branch stays in doubt, because an earlier leader may have counted the first Yes. An Abort then finds
//! nothing to release, and a Commit is set aside for an operator.

use crate::mutants::{self, Mutant};
use crate::values::refusal::PROMISE_LOST;
use crate::{Branch, BranchInput, Finish, TransactionId};

/// Whether the branch would answer this input with the Yes of a promise in doubt, so that the database has to
/// confirm that promise first.
pub fn repeats_yes(branch: &Branch, input: &BranchInput) -> bool {
    match (branch.in_doubt(), input) {
        (Some(promise), BranchInput::Prepare(request)) => {
            promise.request_hash == request.request_hash && !mutants::is_on(Mutant::M41)
        }
        _ => false,
    }
}

/// The branch that answers the Prepare if the promise is lost. It is discarded after that answer.
pub fn without_promise(transaction: TransactionId) -> Branch {
    let reason = PROMISE_LOST.to_owned();
    Branch::finished(transaction, Finish::Aborted { reason })
}
