//! The errors of calls to a broker.

use crate::{PublishError, SubscribeError};

/// The cause of a failure, classified by whether a retry can succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The broker cannot be reached, or cannot execute the call at the moment.
    #[error("{0}")]
    Unavailable(String),
    /// Retries fail until the settings of the broker or of the caller are changed.
    #[error("{0}")]
    Refused(String),
}

impl Failure {
    /// Converts to a retryable error. Use it if the message is not at fault, for example because the failure
    /// came before it was sent.
    pub fn into_retryable(self) -> PublishError {
        let (Self::Unavailable(reason) | Self::Refused(reason)) = self;
        PublishError::Unavailable { reason }
    }
}

impl From<Failure> for PublishError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Unavailable(reason) => Self::Unavailable { reason },
            Failure::Refused(reason) => Self::Refused { reason },
        }
    }
}

impl From<Failure> for SubscribeError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Unavailable(reason) => Self::Unavailable { reason },
            Failure::Refused(reason) => Self::Refused { reason },
        }
    }
}
