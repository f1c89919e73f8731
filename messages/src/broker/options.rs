//! The options that the subscriptions of several brokers share: where a new one begins, and the limits of
//! `prefetch` and `redeliver_after`.

use std::time::Duration;

use tokio::sync::Semaphore;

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
    /// Chooses the first message of a subscription that is new to the broker. If the topic has messages, the
    /// service has to choose: the broker may have lost an earlier subscription, and starting at the first
    /// message would repeat the effects of messages that are older than the inbox's deduplication window.
    ///
    /// `has_subscribed` means that this process has used the subscription before. In that case the
    /// subscription is not new: the broker has lost it.
    ///
    /// # Errors
    ///
    /// The topic has messages, and either `chosen` is `None`, or it is [`Next`](Self::Next) and the broker
    /// has lost the subscription.
    #[doc(hidden)]
    pub fn choose(
        chosen: Option<Self>,
        has_subscribed: bool,
        has_messages: bool,
        topic: &str,
        name: &str,
    ) -> Result<Self, Failure> {
        match chosen {
            _ if !has_messages => Ok(Self::First),
            Some(Self::Next) if has_subscribed => Err(Failure::Refused(format!(
                "the broker has lost the subscription {name} of {topic}, and a new one would skip the stored messages. Recreate it at \
                 the broker, or restart with the option `start` at the earliest message"
            ))),
            Some(start) => Ok(start),
            None => Err(Failure::Refused(format!(
                "the broker has messages of {topic}, but no subscription {name}. Set the option `start` to begin with the \
                 earliest message or with the next published one"
            ))),
        }
    }
}

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// The option `prefetch`, clamped to a capacity that a channel accepts. Zero would stall a subscription, or
/// mean no limit to its broker.
pub fn prefetch_limit(prefetch: usize) -> usize {
    prefetch.clamp(1, Semaphore::MAX_PERMITS)
}

/// The option `redeliver_after`, clamped to between a second and a year. The minimum bounds the rate at which
/// a subscriber extends its deadlines. The maximum fits a signed 64-bit number of nanoseconds: after an
/// overflow NATS redelivers continuously.
pub fn redelivery_time(redeliver_after: Duration) -> Duration {
    redeliver_after.clamp(Duration::from_secs(1), YEAR)
}
