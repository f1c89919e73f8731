//! Connections that lead to the wrong process, and when to replace them.

use std::time::Duration;

use tokio::time::Instant;
use tonic::{Code, Status};

use crate::{ErrorReason, reason_of};

/// The minimum age at which a misdirected connection is replaced. Limits the rate of reconnects while an
/// address stays wrong.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the call reached the wrong process, which may be any gRPC server. A host name is resolved only for
/// a new connection, so the existing one stays misdirected even after a stale DNS record is corrected.
pub fn is_misdirected(error: &Status) -> bool {
    error.code() == Code::Unimplemented
        || matches!(
            reason_of(error),
            Some(ErrorReason::WrongTarget | ErrorReason::WrongCluster)
        )
}

/// The time since a connection was made.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionAge(Instant);

impl ConnectionAge {
    /// The age of a new connection.
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Whether the connection is old enough to be replaced if it is [misdirected](is_misdirected).
    pub fn allows_reconnect(&self) -> bool {
        self.0.elapsed() >= RECONNECT_INTERVAL
    }
}
