//! Online backups: a snapshot that includes every earlier decision, streamed in pieces.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, once, try_unfold};
use futures::{StreamExt as _, TryStreamExt as _};
use unanimo_core::table::Command;
use unanimo_journal::DiskExecutor;

use crate::raft::adapter::runtime::run_blocking;
use crate::raft::adapter::type_config::LogId;
use crate::raft::snapshot::store::SnapshotFile;
use crate::raft::snapshot::stream::read_piece;
use crate::raft::{ProposeError, Replica};

/// Timeout for openraft's metrics to reach the table's applied position.
const METRICS_TIMEOUT: Duration = Duration::from_secs(60);

/// The bytes of a backup, in order. An error ends the stream.
pub(crate) type BackupPieces = BoxStream<'static, io::Result<Vec<u8>>>;

impl Replica {
    /// Streams a consistent backup with everything that was decided before the call. The snapshot is taken
    /// when the stream is first polled.
    ///
    /// # Errors
    ///
    /// See [`propose`](Self::propose).
    pub(crate) async fn backup(&self) -> Result<BackupPieces, ProposeError> {
        // Proposes an entry without commands, because only a leader that has all earlier entries can commit
        // one. A read barrier may briefly succeed on a deposed leader: see
        // docs/internals/decisions/0009-undecided.md.
        self.propose(Vec::<Command>::new()).await?;
        let (replica, reached) = (self.clone(), self.shared.storage.applied().last_applied);
        let taken = async move { replica.snapshot_since(reached).await.map_err(io::Error::other) };
        let background = self.shared.background;
        let pieces = move |snapshot| {
            try_unfold((Arc::new(snapshot), 0), move |(snapshot, offset)| {
                next_piece(snapshot, offset, background)
            })
        };
        Ok(once(taken).map_ok(pieces).try_flatten().boxed())
    }

    /// A snapshot that covers this entry.
    async fn snapshot_since(&self, reached: Option<LogId>) -> Result<SnapshotFile, ProposeError> {
        // `take_snapshot` relies on openraft's metrics, which lag behind the table.
        let wait = self.shared.raft.wait(Some(METRICS_TIMEOUT));
        let wait = wait.metrics(move |metrics| metrics.last_applied >= reached, "entries applied");
        wait.await.map_err(|_| ProposeError::Busy)?;
        self.take_snapshot().await?;
        let newest = self.shared.storage.snapshots().newest();
        let newest = newest.filter(|snapshot| snapshot.state().last_applied >= reached);
        newest.ok_or(ProposeError::Busy)
    }
}

/// The next piece, and the offset of the one after it. None at the end.
async fn next_piece(
    snapshot: Arc<SnapshotFile>,
    offset: u64,
    background: DiskExecutor,
) -> io::Result<Option<(Vec<u8>, (Arc<SnapshotFile>, u64))>> {
    let reading = Arc::clone(&snapshot);
    let data = run_blocking(background, move || read_piece(&reading, offset)).await??;
    let next = offset + data.len() as u64;
    Ok((!data.is_empty()).then_some((data, (snapshot, next))))
}
