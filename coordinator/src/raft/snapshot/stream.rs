//! Sends a snapshot as a stream of messages: a header, then the bytes of the file.
//!
//! The stream ends early if the file cannot be read; the receiver refuses the incomplete snapshot.

use std::sync::Arc;

use futures::stream::{Stream, unfold};
use unanimo_core::ClusterId;
use unanimo_journal::DiskExecutor;
use unanimo_proto::internal as wire;

use super::store::{Snapshot, SnapshotFile};
use crate::raft::adapter::convert::{snapshot_meta_to_wire, vote_to_wire};
use crate::raft::adapter::runtime::run_blocking;
use crate::raft::adapter::type_config::Vote;
use wire::snapshot_piece::{Header, Piece};

const PIECE_BYTES: u64 = 1024 * 1024;

struct Progress {
    header: Option<Header>,
    snapshot: Arc<SnapshotFile>,
    offset: u64,
    background: DiskExecutor,
}

pub(in crate::raft) fn pieces(
    cluster: ClusterId,
    target: u64,
    vote: Vote,
    snapshot: Snapshot,
    background: DiskExecutor,
) -> impl Stream<Item = wire::SnapshotPiece> + Send + 'static {
    let header = Header {
        cluster: cluster.to_string(),
        target,
        vote: Some(vote_to_wire(&vote)),
        meta: Some(snapshot_meta_to_wire(&snapshot.meta)),
    };
    let sending = Progress {
        header: Some(header),
        snapshot: Arc::new(snapshot.snapshot),
        offset: 0,
        background,
    };
    unfold(sending, next)
}

async fn next(mut sending: Progress) -> Option<(wire::SnapshotPiece, Progress)> {
    if let Some(header) = sending.header.take() {
        let piece = Some(Piece::Header(header));
        return Some((wire::SnapshotPiece { piece }, sending));
    }
    let (snapshot, offset) = (Arc::clone(&sending.snapshot), sending.offset);
    let read = run_blocking(sending.background, move || read_piece(&snapshot, offset)).await;
    match read.and_then(|read| read) {
        Ok(data) if data.is_empty() => None,
        Ok(data) => {
            sending.offset += data.len() as u64;
            let piece = Some(Piece::Data(data.into()));
            Some((wire::SnapshotPiece { piece }, sending))
        }
        Err(error) => {
            tracing::error!(%error, "cannot read the snapshot to send it");
            None
        }
    }
}

/// The next bytes of the file; empty at its end.
pub(in crate::raft) fn read_piece(snapshot: &SnapshotFile, offset: u64) -> std::io::Result<Vec<u8>> {
    let left = snapshot.file().length()?.saturating_sub(offset);
    let mut data = vec![0; usize::try_from(left.min(PIECE_BYTES)).map_err(std::io::Error::other)?];
    snapshot.file().read_at(&mut data, offset)?;
    Ok(data)
}
