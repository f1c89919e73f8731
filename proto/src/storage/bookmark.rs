//! Bookmarks: checkpoints from which a participant replays its journal. Replay skips the records that the
//! branch table covers.

use prost::Message as _;
use unanimo_core::table::ClusterIdentity;
use unanimo_core::{ClusterId, Generation, ParticipantId, Position, TransactionId};

use super::administration::{optional_identity_from_disk, optional_identity_to_disk};
use super::{UnreadableRecord, missing, transaction_from_disk, transaction_to_disk};
use crate::convert::participant_from_wire;
use crate::{MalformedMessage, internal as disk};

/// The position from which a participant replays its journal, and the state up to there. Stored in the branch
/// table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bookmark {
    /// The cluster that the participant belongs to.
    pub cluster: ClusterId,
    /// The owner of the journal.
    pub participant: ParticipantId,
    /// Position of the last record that the branch table covers.
    pub position: Position,
    /// The transaction whose branch ended with that record. Recovery uses it to check that the bookmark
    /// belongs to this journal.
    pub transaction: TransactionId,
    /// The participant's generation at that record.
    pub generation: Generation,
    /// The cluster's identity in the last confirmed registration up to that record.
    pub identity: Option<ClusterIdentity>,
    /// [`RegistrationPosition::position`](unanimo_core::RegistrationPosition::position) at that record.
    pub registration_position: Option<Position>,
    /// The watermark, and the position of the last record that raised it.
    pub closed: Option<(TransactionId, Position)>,
    /// Replay reads every record from this position on.
    pub read_from: Position,
    /// Positions of the earlier Prepared records whose branches have not ended, oldest first. Replay reads
    /// them, too.
    pub promises: Vec<Position>,
    /// Journal ranges with Committed or Aborted records of transactions above the watermark, oldest first.
    pub ends: Vec<Extent>,
    /// Records before this position may have been deleted.
    pub released: Position,
}

pub use unanimo_core::participant::Extent;

/// Encodes a bookmark for the branch table.
pub fn encode_bookmark(bookmark: &Bookmark) -> Vec<u8> {
    let closed = bookmark.closed.map(|(below, position)| disk::bookmark::Closed {
        below: transaction_to_disk(below),
        position: position.0,
    });
    let ends = bookmark.ends.iter().map(|ends| disk::bookmark::Ends {
        first: ends.first.0,
        count: ends.count,
        highest: transaction_to_disk(ends.highest),
    });
    disk::Bookmark {
        cluster: bookmark.cluster.as_str().into(),
        participant: bookmark.participant.as_str().into(),
        position: bookmark.position.0,
        transaction: transaction_to_disk(bookmark.transaction),
        generation: bookmark.generation.0,
        identity: optional_identity_to_disk(bookmark.identity),
        registration_position: bookmark.registration_position.map(|position| position.0),
        closed,
        read_from: bookmark.read_from.0,
        promises: bookmark.promises.iter().map(|position| position.0).collect(),
        ends: ends.collect(),
        released: bookmark.released.0,
    }
    .encode_to_vec()
}

/// Decodes a bookmark of the branch table.
pub fn decode_bookmark(bytes: &[u8]) -> Result<Bookmark, UnreadableRecord> {
    let bookmark = disk::Bookmark::decode(bytes)?;
    let closed = bookmark.closed.map(|closed| {
        let below = transaction_from_disk(&closed.below)?;
        Ok::<_, MalformedMessage>((below, Position(closed.position)))
    });
    let ends = bookmark.ends.iter().map(|ends| {
        Ok::<_, MalformedMessage>(Extent {
            first: Position(ends.first),
            count: ends.count,
            highest: transaction_from_disk(&ends.highest)?,
        })
    });
    // No branch ends at position 0, so 0 means that the field is missing.
    if bookmark.position == 0 {
        return Err(missing("position").into());
    }
    Ok(Bookmark {
        cluster: ClusterId::new(&bookmark.cluster).map_err(MalformedMessage::from)?,
        participant: participant_from_wire(&bookmark.participant)?,
        position: Position(bookmark.position),
        transaction: transaction_from_disk(&bookmark.transaction)?,
        generation: Generation(bookmark.generation),
        identity: optional_identity_from_disk("identity", &bookmark.identity)?,
        registration_position: bookmark.registration_position.map(Position),
        closed: closed.transpose()?,
        read_from: Position(bookmark.read_from),
        promises: bookmark.promises.into_iter().map(Position).collect(),
        ends: ends.collect::<Result<_, _>>()?,
        released: Position(bookmark.released),
    })
}
