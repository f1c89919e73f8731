//! Decides which votes a process with a shared journal withholds. A cluster that replaces a lost one would
//! treat these votes as proof that the participant has not committed.

use super::watermark::Watermark;
use crate::table::ClusterIdentity;
use crate::{Branch, Vote};

/// Why a process does not send its branch's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithheldVote {
    /// Another process may have committed the transaction, and the journal may have forgotten that (R7).
    Closed,
    /// The promise is [inherited](is_inherited).
    Inherited,
}

/// Whether a promise was made to a lost cluster. Another process may be applying that cluster's decision,
/// which the journal does not show.
pub fn is_inherited(promised_to: Option<ClusterIdentity>, current: Option<ClusterIdentity>) -> bool {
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
        Vote::Yes if branch.in_doubt().is_some() && is_inherited(promised_to, current) => {
            Err(WithheldVote::Inherited)
        }
        Vote::ReadOnly | Vote::No { .. } if closed.closes(branch.transaction()) => Err(WithheldVote::Closed),
        Vote::Yes | Vote::ReadOnly | Vote::No { .. } => Ok(()),
    }
}
