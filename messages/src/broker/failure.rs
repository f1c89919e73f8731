//! The errors of calls to a broker, and the answers to a broker that can lose confirmed messages or has lost
//! some.
//!
//! At each connection an adapter checks the settings that lose or reorder messages. It publishes nothing
//! until they are corrected, so the messages stay in the outbox.
//!
//! Some brokers show that unread messages are gone. Later messages could depend on the missing ones, so the
//! subscriber delivers none until an operator has moved the subscription.

use unanimo_sql::check::{ACCEPT, is_accepted};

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

/// Refuses a setting of the broker, unless the environment accepts its loss. `problem` has the value, the
/// consequence and the remedy. For a setting that the broker hides, it names the permission that would show
/// it.
///
/// # Errors
///
/// `UNANIMO_ACCEPT_DATA_LOSS` does not name the setting. The failure is temporary, because the broker can be
/// corrected while messages wait.
pub fn refuse_setting(name: &str, problem: &str) -> Result<(), Failure> {
    refuse_settings([(name, problem.to_owned())])
}

/// Refuses several settings in one failure, so that the operator corrects them in one step. Each has a name
/// and a problem, as for [`refuse_setting`].
///
/// # Errors
///
/// `UNANIMO_ACCEPT_DATA_LOSS` does not name all of them.
pub fn refuse_settings<'a>(problems: impl IntoIterator<Item = (&'a str, String)>) -> Result<(), Failure> {
    let refused = problems.into_iter().filter(|(name, _)| !is_accepted(name));
    let refusals = refused.map(|(name, problem)| {
        format!("unsafe setting {name}: {problem}. To accept the loss, add {name} to the environment variable {ACCEPT}")
    });
    let refusals: Vec<String> = refusals.collect();
    match refusals.is_empty() {
        true => Ok(()),
        false => Err(Failure::Unavailable(refusals.join("; "))),
    }
}

/// Stops a subscription whose unread messages are gone. `command` is the operator's command that moves it
/// past them.
pub fn unread_messages_lost(topic: &str, lost: &str, command: &str) -> Failure {
    Failure::Refused(format!(
        "unread messages of {topic} are gone ({lost}), so no later one is delivered. Have their producers send them again, or accept the \
         loss; then run: {command}"
    ))
}
