//! Errors of a resource manager.

use std::error::Error;

use thiserror::Error;
use unanimo_core::error_chain;

/// A call of the resource manager failed.
#[derive(Debug, Error)]
pub enum ResourceError {
    /// Temporary: a connection was refused, a database is restarting. A retry may succeed.
    #[error("the resource manager is unavailable: {}", error_chain(&**source))]
    Unavailable {
        /// The temporary error, as the resource manager reported it.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The storage is broken, and its state is unknown. The participant stops (R10). An error made with
    /// [`promise_lost`](Self::promise_lost) only means that one promise cannot be kept.
    #[error("{}: {}", if source.is::<LostPromise>() { "a promise is lost" } else { "the resource manager's storage failed" }, error_chain(&**source))]
    Failed {
        /// The storage error, or the lost promise.
        source: Box<dyn Error + Send + Sync>,
    },
}

impl ResourceError {
    /// A temporary failure with this cause.
    pub fn unavailable(source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Unavailable {
            source: source.into(),
        }
    }

    /// A storage failure with this cause, which stops the participant.
    pub fn failed(source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Failed {
            source: source.into(),
        }
    }

    /// The prepared transaction is gone, or the data no longer allows it to be finished, and a retry would
    /// not help. The storage is sound. The participant [sets the branch
    /// aside](crate::ResourceManager#a-promise-that-cannot-be-kept) and keeps serving all other branches.
    pub fn promise_lost(source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::failed(LostPromise(source.into()))
    }

    /// Another process works on the transaction, or has promised, committed or closed it. Only for a resource
    /// manager with a [`SharedJournal`](crate::shared_journal::SharedJournal), in `prepare`. The failed call
    /// must hold nothing.
    #[doc(hidden)]
    pub fn elsewhere() -> Self {
        Self::failed(OtherHolder)
    }
}

/// The reason in the No vote when another process holds the operation's transaction.
pub(crate) const HELD_ELSEWHERE: &str =
    "another process of this service holds the transaction: send all calls of one transaction to one process";

/// The cause in [`ResourceError::elsewhere`].
#[derive(Debug, Error)]
#[error("{}", HELD_ELSEWHERE)]
pub(crate) struct OtherHolder;

/// The cause in [`ResourceError::promise_lost`].
#[derive(Debug, Error)]
#[error("{0}")]
pub(crate) struct LostPromise(#[source] Box<dyn Error + Send + Sync>);
