//! Receives snapshots from the leader into files, one at a time.

use std::io;
use std::sync::Arc;

use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Status, Streaming};
use unanimo_journal::DiskExecutor;
use unanimo_proto::{ErrorReason, MalformedMessage, internal as wire, refusal};

use crate::raft::adapter::runtime::run_blocking;
use crate::raft::adapter::type_config::SnapshotMeta;
use crate::raft::failure::NodeFailure;
use crate::raft::snapshot::store::{SnapshotFile, SnapshotStore};
use wire::snapshot_piece::Piece;

#[derive(Clone)]
pub(in crate::raft) struct SnapshotIntake {
    snapshots: Arc<SnapshotStore>,
    background: DiskExecutor,
    failure: NodeFailure,
    /// Admits one snapshot at a time, because a second one would double the disk space needed (R14).
    slot: Arc<Semaphore>,
}

impl SnapshotIntake {
    pub(in crate::raft) fn new(
        snapshots: Arc<SnapshotStore>,
        background: DiskExecutor,
        failure: NodeFailure,
    ) -> Self {
        Self {
            snapshots,
            background,
            failure,
            slot: Arc::new(Semaphore::new(1)),
        }
    }

    /// Reserves the slot. The caller holds the permit until the snapshot is installed.
    pub(super) fn reserve(&self) -> Result<SemaphorePermit<'_>, Status> {
        let permit = self.slot.try_acquire();
        permit.map_err(|_| refusal(ErrorReason::Overloaded, "another snapshot is being received"))
    }

    /// Receives the pieces after the header, and checks that they are the announced snapshot.
    pub(in crate::raft) async fn receive(
        &self,
        pieces: &mut Streaming<wire::SnapshotPiece>,
        announced: &SnapshotMeta,
    ) -> Result<SnapshotFile, Status> {
        let snapshots = Arc::clone(&self.snapshots);
        let mut receiver = self.blocking(move || snapshots.receive()).await?;
        while let Some(piece) = pieces.message().await? {
            let Some(Piece::Data(data)) = piece.piece else {
                return Err(MalformedMessage::Missing { field: "data" }.into());
            };
            receiver = self
                .blocking(move || receiver.write(&data).map(|()| receiver))
                .await?;
        }
        let snapshot = self.blocking(move || receiver.finish()).await?;
        if snapshot.state().meta() != *announced {
            return Err(refusal(
                ErrorReason::Malformed,
                "received snapshot does not match the metadata in its header",
            ));
        }
        Ok(snapshot)
    }

    /// Runs a blocking operation on the snapshot file. `InvalidData` means that the snapshot is bad. Any
    /// other error, from the disk or an unsupported level, fails the replica (R10).
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let done = run_blocking(self.background, work).await;
        // The operation did not run, because the process is ending.
        let done = done.map_err(|error| refusal(ErrorReason::ShuttingDown, error.to_string()))?;
        done.map_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                tracing::warn!(%error, "refused a snapshot from the leader");
                return refusal(ErrorReason::Malformed, format!("snapshot refused: {error}"));
            }
            let reason = format!("a snapshot could not be received: {error}");
            self.failure.report(&reason);
            refusal(ErrorReason::StorageFailed, reason)
        })
    }
}
