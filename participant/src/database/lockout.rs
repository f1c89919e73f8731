//! Lockout: a pool has no connection left and cannot log in, as with a stale password or without free file
//! descriptors. Heartbeats would still succeed on their open connection, and coordinators would keep sending
//! transactions. So the process suspends its heartbeats, and the other processes
//! [fence](crate::database::fencing) and deregister it.

use std::error::Error;

use unanimo_core::error_chain;

use crate::ResourceError;

/// Decides whether to send a heartbeat, given the result of the pools' `check_login` for those that
/// transactions need.
///
/// The last live process continues despite a lockout, because its decisions may release the locks that keep
/// the server's connections busy. `has_live_peer` must use the pool for lookups and syncs: without that pool
/// the process cannot finish any branch.
///
/// # Errors
///
/// [`ResourceError::Unavailable`] if the heartbeat must not be sent.
pub async fn admit_heartbeat(
    logins: Result<(), impl Error>,
    has_live_peer: impl Future<Output = Result<bool, ResourceError>>,
) -> Result<(), ResourceError> {
    match logins {
        Err(error) if has_live_peer.await.unwrap_or(true) => Err(ResourceError::unavailable(format!(
            "heartbeats suspended until this process can log in to the database: {}",
            error_chain(&error)
        ))),
        Err(_) | Ok(()) => Ok(()),
    }
}
