//! The checks between a branch's vote and its sending, and the witness that goes with a Yes (R11).
//!
//! A Yes is repeated only if the promise is still there (R3). An administrator may roll back a prepared
//! transaction in the database, which the branch in memory does not notice. If a new leader then requested
//! the vote again and the branch repeated its Yes, the other members would commit without this one. So the
//! participant asks its database first, and answers No if that has neither the promise nor its commit. The
//! branch stays in doubt, because an earlier leader may have counted the first Yes. An Abort then finds
//! nothing to release, and a Commit is set aside for an operator.
//!
//! A process with a shared journal withholds some votes altogether. A cluster that replaces a lost one takes
//! a vote as proof that the participant has not committed. So the process stays silent if another one may
//! have committed without the journal showing it.

use super::watermark::Watermark;
use crate::mutants::{self, Mutant};
use crate::reason::PROMISE_LOST;
use crate::table::{ClusterIdentity, Witness};
use crate::{Branch, BranchInput, Finish, Position, TransactionId, Vote};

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
    let reason = PROMISE_LOST.into();
    Branch::finished(transaction, Finish::Aborted { reason })
}

/// Why a process does not send its branch's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithheldVote {
    /// Another process may have committed the transaction, and the journal may have forgotten that (R7).
    Closed,
    /// The promise is inherited from a lost cluster.
    Inherited,
}

/// Whether a promise was made to a lost cluster. Another process may be applying that cluster's decision,
/// which the journal does not show.
pub(crate) fn is_inherited(promised_to: Option<ClusterIdentity>, current: Option<ClusterIdentity>) -> bool {
    promised_to != current
}

/// Checks the vote of a branch before it is sent. `closed` is the journal's watermark.
///
/// # Errors
///
/// The reason to withhold the vote.
pub fn check_shared_vote(
    branch: &Branch,
    vote: &Vote,
    closed: Watermark,
    promised_to: Option<ClusterIdentity>,
    current: Option<ClusterIdentity>,
) -> Result<(), WithheldVote> {
    match vote {
        Vote::Yes | Vote::YesWith(_) if branch.in_doubt().is_some() && is_inherited(promised_to, current) => {
            Err(WithheldVote::Inherited)
        }
        Vote::ReadOnly | Vote::No { .. } if closed.closes(branch.transaction()) => Err(WithheldVote::Closed),
        Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly | Vote::No { .. } => Ok(()),
    }
}

/// The witness of a vote: a Yes comes with the position of its Prepared record.
///
/// `start` holds the current generation, and the position at which the journal ended before that generation
/// started. If the position of the Prepared record is not in memory, the witness uses `start.position`, which
/// is a valid lower bound.
pub fn vote_witness(vote: &Vote, promised_at: Option<Position>, start: Witness) -> Option<Witness> {
    match vote {
        Vote::Yes | Vote::YesWith(_) => Some(Witness {
            position: promised_at.unwrap_or(start.position),
            ..start
        }),
        Vote::ReadOnly | Vote::No { .. } => None,
    }
}
