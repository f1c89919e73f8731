//! The settings of topics and subscriptions with which Pub/Sub loses or reorders messages that it has
//! confirmed.
//!
//! A topic stores nothing: Pub/Sub copies a message to each subscription, and confirms it even if there is
//! none. So a publisher needs one safe subscription. It accepts unsafe ones beside that, because they may
//! belong to readers with other needs, such as an export. Each subscriber checks its own.
//!
//! Pub/Sub does not show that a message has expired, so no subscriber could stop at the gap. Therefore a
//! publisher requires the longest retention. A subscriber accepts a shorter one, because it would lose more
//! by waiting.

use std::time::Duration;

use google_cloud_gax::error::rpc::Code;
use google_cloud_pubsub::model::{ExpirationPolicy, Subscription};
use unanimo_messages::broker::{Failure, refuse_setting, refuse_settings};

use crate::connection::{Connection, RequestError};

/// The longest time for which Pub/Sub keeps a message.
const MAX_RETENTION: Duration = Duration::from_hours(31 * 24);

/// The name by which the environment accepts a shorter retention.
const RETENTION: &str = "message_retention_duration";

/// A subscription with safe settings.
pub(crate) fn safe_subscription(name: &str, topic: &str) -> Subscription {
    let mut subscription = Subscription::new()
        .set_name(name)
        .set_topic(topic)
        .set_enable_message_ordering(true)
        // A policy without a period never expires.
        .set_expiration_policy(ExpirationPolicy::new());
    // An emulator may refuse the longest retention, so accepting the loss leaves the server's default.
    if refuse_setting(RETENTION, "").is_err() {
        subscription.message_retention_duration = MAX_RETENTION.try_into().ok();
    }
    subscription
}

/// The operator's command that creates a [`safe_subscription`].
pub(crate) fn create_command(name: &str, topic: &str) -> String {
    format!(
        "gcloud pubsub subscriptions create {name} --topic={topic} --enable-message-ordering --expiration-period=never \
         --message-retention-duration=31d"
    )
}

/// Refuses a topic without a safe subscription.
pub(crate) async fn check_topic(connection: &Connection, topic: &str) -> Result<(), Failure> {
    let names = match connection.subscriptions_of(topic).await {
        Ok(names) => names,
        Err(error) => return refuse_unread(&error, topic),
    };
    let mut refusal = None;
    for name in names {
        let checked = match connection.subscription(&name).await {
            Ok(subscription) => {
                let problems = problems(&subscription, topic, true).into_iter();
                refuse_settings(problems.chain(short_retention(&subscription)))
            }
            Err(error) if error.code.is_none() => return refuse_unread(&error, &name),
            Err(error) => refuse_unread(&error, &name),
        };
        let Err(failure) = checked else { return Ok(()) };
        refusal.get_or_insert(failure);
    }
    if let Some(failure) = refusal {
        return Err(failure);
    }
    let create = create_command("NAME", topic);
    let problem = format!(
        "{topic} has no subscription, so Pub/Sub drops each message. Start its subscriber, or run `{create}`"
    );
    refuse_setting("no_subscription", &problem)
}

/// Refuses a topic or subscription whose settings could not be read.
pub(crate) fn refuse_unread(error: &RequestError, name: &str) -> Result<(), Failure> {
    let failure = error.failure("read the settings of", name, "viewer");
    match error.code {
        Some(Code::PermissionDenied) => refuse_setting("subscription_settings", &failure.to_string()),
        _ => Err(failure),
    }
}

/// Refuses to read a subscription that loses or reorders the messages of this topic. Names all such settings
/// at once.
pub(crate) async fn check_subscription(
    connection: &Connection,
    subscription: &Subscription,
    topic: &str,
) -> Result<(), Failure> {
    let mut is_of_topic = subscription.topic == topic;
    // Only Pub/Sub knows whether a project's id and a number name the same project.
    if !is_of_topic && [topic, &subscription.topic].into_iter().any(has_project_number) {
        is_of_topic = match connection.subscriptions_of(topic).await {
            Ok(names) => names.contains(&subscription.name),
            Err(error) => refuse_unread(&error, topic).map(|()| true)?,
        };
    }
    refuse_settings(problems(subscription, topic, is_of_topic))
}

/// The id of a project begins with a letter.
fn has_project_number(name: &str) -> bool {
    let project = name.split('/').nth(1);
    project.is_some_and(|project| project.bytes().all(|byte| byte.is_ascii_digit()))
}

/// A message stays for the longer of the subscription's and the topic's retention.
fn short_retention(subscription: &Subscription) -> Option<(&'static str, String)> {
    let periods = [
        &subscription.message_retention_duration,
        &subscription.topic_message_retention_duration,
    ];
    let seconds = periods.into_iter().flatten().map(|period| period.seconds()).max();
    if seconds >= Some(MAX_RETENTION.as_secs().cast_signed()) {
        return None;
    }
    let name = &subscription.name;
    let problem = format!(
        "{name} drops unread messages before 31 days have passed, and tells no consumer. Run `gcloud pubsub subscriptions update {name} \
         --message-retention-duration=31d`"
    );
    Some((RETENTION, problem))
}

/// The settings that both sides refuse, each with its problem.
fn problems(subscription: &Subscription, topic: &str, is_of_topic: bool) -> Vec<(&'static str, String)> {
    let name = &subscription.name;
    let create = create_command("NAME", topic);
    let lasts = |policy: &ExpirationPolicy| policy.ttl.as_ref().is_none_or(|period| period.seconds() == 0);
    let rules = [
        (
            "subscription_topic",
            subscription.detached || !is_of_topic,
            format!(
                "receives no messages of {topic}: it is detached, or its topic is deleted or another one. Replace it: `{create}`"
            ),
        ),
        (
            "enable_message_ordering",
            !subscription.enable_message_ordering,
            format!(
                "delivers the messages of a key in any order, which cannot be changed. Replace it: `{create}`"
            ),
        ),
        (
            "dead_letter_policy",
            subscription.dead_letter_policy.is_some(),
            format!(
                "moves a message to another topic after some deliveries, and later ones of its key overtake it. Run `gcloud pubsub \
                 subscriptions update {name} --clear-dead-letter-policy`"
            ),
        ),
        (
            "expiration_policy",
            !subscription.expiration_policy.as_ref().is_some_and(lasts),
            format!(
                "is deleted with its messages after a time without subscribers. Run `gcloud pubsub subscriptions update {name} \
                 --expiration-period=never`"
            ),
        ),
    ];
    let broken = rules.into_iter().filter(|(_, is_broken, _)| *is_broken);
    broken
        .map(|(setting, _, problem)| (setting, format!("{name} {problem}")))
        .collect()
}
