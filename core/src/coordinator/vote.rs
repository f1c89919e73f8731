//! Fencing of votes: only a participant's registered generation may vote (R11).

use crate::table::{View, Witness};
use crate::{Generation, ParticipantId};

/// Why a vote does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherGeneration {
    /// The generation of the vote.
    pub voted: Generation,
    /// The generation in the member's registration.
    pub registered: Generation,
}

/// Detects a vote from a generation other than the registered one (R11). The leader ignores such votes and
/// requests them again: a promise of an earlier generation may be lost, and a generation that has not
/// registered may run from an old copy of the data.
pub fn other_generation<V: View>(
    table: &V,
    participant: &ParticipantId,
    vote: Option<Witness>,
) -> Result<Option<OtherGeneration>, V::Error> {
    let (
        Some(Witness {
            generation: voted, ..
        }),
        Some(known),
    ) = (vote, table.witness(participant)?)
    else {
        return Ok(None);
    };
    let registered = known.generation;
    Ok((voted != registered).then_some(OtherGeneration { voted, registered }))
}
