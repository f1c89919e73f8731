//! Online backups of the cluster, with a concurrency limit.

use std::sync::Arc;

use futures::StreamExt as _;
use thiserror::Error;
use tokio::sync::Semaphore;
use unanimo_core::table::Level;

use super::{Driver, DriverError};
use crate::raft::BackupPieces;

/// Each backup keeps a snapshot on the disk until its receiver has read all of it or disconnects.
const MAX_BACKUPS: usize = 2;

/// Why a backup was refused.
#[derive(Debug, Error)]
pub(crate) enum BackupRefusal {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error("{limit} backups are in progress, which is the maximum: wait for them, or end those that hang")]
    TooMany { limit: usize },
}

/// One permit for each concurrent backup.
pub(super) struct Backups(Arc<Semaphore>);

impl Default for Backups {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_BACKUPS)))
    }
}

impl Driver {
    /// Streams a backup of the cluster.
    pub(crate) async fn backup(&self) -> Result<BackupPieces, BackupRefusal> {
        let shared = &self.shared;
        shared.leader.term()?;
        // Without an identity, participants could not distinguish a restored cluster from this one.
        shared.require_level(Level::SETTINGS, "a backup")?;
        let permit = Arc::clone(&self.requests.backups.0).try_acquire_owned();
        let permit = permit.map_err(|_| BackupRefusal::TooMany { limit: MAX_BACKUPS })?;
        let pieces = shared.replica.backup().await.map_err(DriverError::from)?;
        let pieces = pieces.map(move |piece| {
            // The closure owns the permit until the stream is dropped.
            let _ = &permit;
            piece
        });
        Ok(pieces.boxed())
    }
}
