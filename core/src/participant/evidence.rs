//! Witnesses in a participant's replies, which prove how far its journal extends (R11).

use crate::table::Witness;
use crate::{Generation, Position, Vote};

/// The witness of a vote: a Yes comes with the position of its Prepared record.
///
/// `start` holds the current generation, and the position at which the journal ended before that generation
/// started. If the position of the Prepared record is not in memory, the witness uses `start.position`, which
/// is a valid lower bound.
pub fn vote_witness(vote: &Vote, promised_at: Option<Position>, start: Witness) -> Option<Witness> {
    match vote {
        Vote::Yes => Some(Witness {
            position: promised_at.unwrap_or(start.position),
            ..start
        }),
        Vote::ReadOnly | Vote::No { .. } => None,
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
