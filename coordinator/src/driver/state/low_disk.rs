//! Whether the disk of a voter is low, as `retention::low_disk` has last found.

use parking_lot::RwLock;

use crate::driver::DriverError;
use crate::process::DiskSpace;
use crate::raft::NodeId;

/// A voter whose disk was low at this node's last poll.
#[derive(Default)]
pub(in crate::driver) struct LowDisk(RwLock<Option<(NodeId, DiskSpace)>>);

impl LowDisk {
    /// Refuses a new transaction while a disk is low.
    pub(in crate::driver) fn check(&self) -> Result<(), DriverError> {
        let low = *self.0.read();
        low.map_or(Ok(()), |(node, space)| {
            Err(DriverError::DiskLow {
                node,
                available: space.available,
                reserve: space.reserve,
            })
        })
    }

    pub(in crate::driver) fn set(&self, low: Option<(NodeId, DiskSpace)>) {
        let before = std::mem::replace(&mut *self.0.write(), low);
        match (before, low) {
            (None, Some((node, space))) => tracing::warn!(
                %node,
                available_bytes = space.available,
                reserve_bytes = space.reserve,
                "disk low; refusing new transactions until old ones expire. Enlarge the disk, or run `unanimo set-retention`"
            ),
            (Some(_), None) => tracing::info!("no disk is low; accepting new transactions"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }
}
