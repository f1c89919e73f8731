//! Lockout: a pool has no connection left and cannot log in, as with a stale password or without free file descriptors. Heartbeats would
//! still succeed on their open connection, and coordinators would keep sending transactions. So the process suspends its heartbeats, and
//! the other processes [fence](super::fencing) and deregister it.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use unanimo_core::error_chain;

use super::idle_connections::IdleConnections;
use crate::ResourceError;

/// Watches the logins of one pool.
#[derive(Debug, Default)]
pub struct LoginWatch {
    /// Set when a login begins, so that one that hangs or is cancelled counts, too. Cleared when a login succeeds.
    is_suspect: AtomicBool,
}

impl LoginWatch {
    /// Runs a login, and records its result.
    ///
    /// # Errors
    ///
    /// The error of the login.
    pub async fn record<C, E>(&self, login: impl Future<Output = Result<C, E>>) -> Result<C, E> {
        self.is_suspect.store(true, Ordering::Relaxed);
        let connection = login.await?;
        self.is_suspect.store(false, Ordering::Relaxed);
        Ok(connection)
    }

    /// Probes with `login` if the pool has no connection, and its latest login has not succeeded. The pool and each connection in use must
    /// own one handle of `idle`.
    ///
    /// # Errors
    ///
    /// The error of the probe: the pool is locked out.
    pub async fn check<I, C, E>(
        &self,
        idle: &Arc<IdleConnections<I>>,
        login: impl Future<Output = Result<C, E>>,
    ) -> Result<(), E> {
        if self.is_suspect.load(Ordering::Relaxed) && Arc::strong_count(idle) == 1 && idle.is_empty() {
            self.record(login).await?;
        }
        Ok(())
    }
}

/// Decides whether to send a heartbeat, given the result of [`LoginWatch::check`] for the pools that transactions need.
///
/// The last live process continues despite a lockout, because its decisions may release the locks that keep the server's connections busy.
/// `has_live_peer` must use the pool for lookups and syncs: without that pool the process can finish nothing.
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
