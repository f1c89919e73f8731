//! The two answers of every adapter to a broker that can lose confirmed messages, or has lost some.
//!
//! At each connection an adapter checks the settings that lose or reorder messages. It publishes nothing
//! until they are corrected, so the messages stay in the outbox. Where a broker shows that unread messages
//! are gone, the subscriber delivers no later one, because these could depend on the missing ones, until an
//! operator has moved the subscription.

use unanimo_sql::check::{ACCEPT, is_accepted};

use super::Failure;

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
