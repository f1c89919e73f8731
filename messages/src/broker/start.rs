//! Where a new subscription begins.

use super::Failure;

/// The first message of a new subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The oldest message that the broker still has.
    First,
    /// The next message that is published.
    Next,
}

impl Start {
    /// Chooses the first message of a subscription that is new to the broker. If the topic has messages, the service has to choose: the
    /// broker may have lost an earlier subscription, and starting at the first message would repeat the effects of messages that are
    /// older than the inbox's window.
    ///
    /// # Errors
    ///
    /// The topic has messages, and the service has not chosen.
    pub fn choose(
        chosen: Option<Self>,
        has_messages: bool,
        topic: &str,
        name: &str,
    ) -> Result<Self, Failure> {
        match chosen {
            _ if !has_messages => Ok(Self::First),
            Some(start) => Ok(start),
            None => Err(Failure::Refused(format!(
                "the broker has messages of {topic}, but no subscription {name}. Set the option `start` to begin with the \
                 earliest message or with the next published one"
            ))),
        }
    }

    /// Like [`choose`](Self::choose), for a subscription that the broker has lost while this process used it.
    ///
    /// # Errors
    ///
    /// The topic has messages, and the service has not chosen [`First`](Self::First).
    pub fn choose_again(
        chosen: Option<Self>,
        has_messages: bool,
        topic: &str,
        name: &str,
    ) -> Result<Self, Failure> {
        match Self::choose(chosen, has_messages, topic, name)? {
            Self::First => Ok(Self::First),
            Self::Next => Err(Failure::Refused(format!(
                "the broker has lost the subscription {name} of {topic}, and a new one would skip the stored messages. Recreate it at \
                 the broker, or restart with the option `start` at the earliest message"
            ))),
        }
    }
}
