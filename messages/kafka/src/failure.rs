//! Translates the client's errors into causes and remedies.

use krafka::KrafkaError;
use krafka::error::ErrorCode;
use unanimo_messages::broker::Failure;

/// Kafka's maximum length of a topic's name.
const MAX_NAME: usize = 249;

/// Refuses a topic whose name Kafka does not accept.
pub(crate) fn check_topic(topic: &str) -> Result<(), Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if (1..=MAX_NAME).contains(&topic.len()) && !matches!(topic, "." | "..") && topic.chars().all(is_allowed)
    {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "{topic:?} cannot be a topic of Kafka: use at most {MAX_NAME} letters, digits, dots, underscores and hyphens"
    )))
}

pub(crate) fn no_topic(topic: &str) -> Failure {
    Failure::Refused(format!(
        "Kafka has no topic {topic}: create it, for example with kafka-topics.sh --create --topic {topic} --partitions 12"
    ))
}

/// Translates an error of a connection attempt.
pub(crate) fn connect_failure(error: &KrafkaError, servers: &str) -> Failure {
    match error {
        KrafkaError::Auth { .. } => Failure::Refused(format!(
            "Kafka at {servers} refuses the connection ({error}): check the credentials, and with TLS the brokers' \
             certificates and their CA in `certificates`"
        )),
        KrafkaError::Config { .. } => Failure::Refused(format!("the Kafka options are invalid ({error})")),
        _ => Failure::Unavailable(format!(
            "cannot connect to Kafka at {servers} ({}): check the addresses, and that the brokers are running",
            cause(error)
        )),
    }
}

/// Translates an error of a request about a topic.
pub(crate) fn topic_failure(error: &KrafkaError, topic: &str) -> Failure {
    let code = match error {
        KrafkaError::Broker { code, .. } => *code,
        KrafkaError::UnknownTopic { .. } => ErrorCode::UnknownTopicOrPartition,
        _ => ErrorCode::None,
    };
    match code {
        ErrorCode::UnknownTopicOrPartition => no_topic(topic),
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed => Failure::Refused(format!(
            "Kafka denied a request for the topic {topic} ({error}): give the user this permission with kafka-acls.sh"
        )),
        ErrorCode::InvalidSessionTimeout => Failure::Refused(format!(
            "the option `redeliver_after` is outside the range that the brokers accept ({error}): 6 s to 30 min, unless \
             group.min.session.timeout.ms and group.max.session.timeout.ms set other limits"
        )),
        _ => Failure::Unavailable(format!(
            "a Kafka request for the topic {topic} failed ({}): check the brokers, their disks, and the in-sync replicas of the topic",
            cause(error)
        )),
    }
}

/// The innermost error. The texts of the outer ones contain the number of attempts, so each attempt would be logged as a new cause.
fn cause(error: &KrafkaError) -> String {
    let text = error.to_string();
    match text.rsplit_once("last error: ") {
        Some((_, cause)) => cause.to_owned(),
        None => text,
    }
}

/// Whether this error requires a new client. The old one would reconnect automatically, but with its original password and certificates,
/// which may be stale.
pub(crate) fn is_lost(error: &KrafkaError) -> bool {
    match error {
        KrafkaError::Broker { .. } => error.is_fatal(),
        KrafkaError::Config { .. }
        | KrafkaError::OutOfOrderSequence { .. }
        | KrafkaError::UnknownTopic { .. } => false,
        _ => true,
    }
}

/// Whether the group is rebalancing. The next poll rejoins.
pub(crate) fn is_rebalance(error: &KrafkaError) -> bool {
    match error {
        KrafkaError::Broker { code, .. } => matches!(
            code,
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration | ErrorCode::UnknownMemberId
        ),
        // The client has not rejoined yet.
        KrafkaError::IllegalState { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_follow_the_rules_of_kafka() {
        let long = "a".repeat(MAX_NAME + 1);
        for (name, is_valid) in [
            ("shop.Orders_2-b", true),
            ("", false),
            ("..", false),
            ("two words", false),
            ("bestellungen/ä", false),
            (&long[1..], true),
            (long.as_str(), false),
        ] {
            assert_eq!(check_topic(name).is_ok(), is_valid, "{name}");
        }
    }

    #[test]
    fn an_outage_has_the_same_text_after_any_number_of_attempts() {
        let [first, later] = [2, 70].map(|attempts| {
            let text = format!("no answer after {attempts} attempt(s); last error: the disk is full");
            topic_failure(&KrafkaError::delivery_timeout(true, text), "orders")
        });
        assert_eq!(first, later);
        assert!(matches!(first, Failure::Unavailable(reason) if reason.contains("(the disk is full)")));
    }
}
