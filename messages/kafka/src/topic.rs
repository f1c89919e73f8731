//! The name of a topic, and the settings with which it loses messages that it has confirmed.

use std::collections::HashMap;

use rdkafka::error::RDKafkaErrorCode as Code;
use unanimo_messages::broker::{Failure, refuse_setting, refuse_settings};

use crate::failure::topic_failure;
use crate::native::Description;

/// Kafka's maximum length of a topic's name.
const MAX_NAME: usize = 249;

/// The name by which the environment accepts topics whose settings cannot be read.
const HIDDEN: &str = "topic_settings";

/// Refuses a topic whose name Kafka does not accept.
pub(crate) fn check_name(topic: &str) -> Result<(), Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if (1..=MAX_NAME).contains(&topic.len()) && !matches!(topic, "." | "..") && topic.chars().all(is_allowed)
    {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "{topic:?} cannot be a topic of Kafka: use at most {MAX_NAME} letters, digits, dots, underscores and hyphens"
    )))
}

/// Refuses to store offsets for a topic without an id. Brokers report ids from Kafka 2.8 on, and do not
/// report their version.
pub(crate) fn check_id(topic: &str, id: u128) -> Result<(), Failure> {
    if id != 0 {
        return Ok(());
    }
    let problem = format!(
        "the brokers report no id for the Kafka topic {topic}, so its stored offsets would skip messages of a recreated topic. Use \
         Kafka 2.8 or later, also as inter.broker.protocol.version, or subscribe with KafkaSubscriber::new"
    );
    refuse_setting("topic_id", &problem)
}

/// Refuses a topic that can lose a confirmed message. Names all such settings at once. `settings` is the
/// broker's answer.
pub(crate) fn check_settings(
    topic: &str,
    description: Description,
    settings: Result<HashMap<String, String>, Code>,
) -> Result<(), Failure> {
    let settings = match settings {
        Ok(settings) => settings,
        Err(Code::TopicAuthorizationFailed) => {
            let problem = format!(
                "the user may not read the settings of the Kafka topic {topic}, which could lose messages. Run kafka-acls.sh --add \
                 --allow-principal User:NAME --operation DescribeConfigs --topic {topic}"
            );
            return refuse_setting(HIDDEN, &problem);
        }
        Err(code) => return Err(topic_failure(code, topic)),
    };
    refuse_settings(unsafe_settings(description, &settings).map(|Rule { name, safe, loss, .. }| {
        let problem = format!(
            "the Kafka topic {topic} has {name}={}, so {loss}. Run kafka-configs.sh --alter --topic {topic} --add-config {name}={safe}",
            settings[name]
        );
        (name, problem)
    }))
}

struct Rule {
    name: &'static str,
    /// Judges the setting's value, given the topic's replicas.
    is_unsafe: fn(&str, Description) -> bool,
    loss: &'static str,
    safe: &'static str,
}

/// A partition with a single replica has no failover, so the last two settings do not matter to it. It has no
/// copy either, from which it could recover what it has not synced.
const RULES: [Rule; 5] = [
    Rule {
        name: "cleanup.policy",
        is_unsafe: |value, _| value.contains("compact"),
        loss: "a later message of a key removes unread ones",
        safe: "delete",
    },
    Rule {
        name: "retention.bytes",
        is_unsafe: |value, _| !value.starts_with('-'),
        loss: "new messages push out unread ones",
        safe: "-1",
    },
    Rule {
        name: "flush.messages",
        is_unsafe: |value, topic| topic.fewest_replicas == 1 && value != "1",
        loss: "a power failure loses confirmed messages of a partition with a single replica",
        safe: "1",
    },
    Rule {
        name: "unclean.leader.election.enable",
        is_unsafe: |value, topic| topic.most_replicas > 1 && value == "true",
        loss: "a replica that lacks confirmed messages may become the leader",
        safe: "false",
    },
    Rule {
        name: "min.insync.replicas",
        is_unsafe: |value, topic| topic.most_replicas > 1 && value == "1",
        loss: "a message is confirmed when only one of its replicas has it",
        safe: "2",
    },
];

fn unsafe_settings(topic: Description, settings: &HashMap<String, String>) -> impl Iterator<Item = Rule> {
    let applies = move |rule: &Rule| {
        settings
            .get(rule.name)
            .is_some_and(|value| (rule.is_unsafe)(value, topic))
    };
    RULES.into_iter().filter(applies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_offsets_need_a_topic_id() {
        assert!(check_id("orders", 7).is_ok());
        let refusal = check_id("orders", 0).err().map(|failure| failure.to_string());
        assert!(refusal.is_some_and(|text| text.contains("topic_id") && text.contains("Kafka 2.8")));
    }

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
            assert_eq!(check_name(name).is_ok(), is_valid, "{name}");
        }
    }
}
