//! Translates the client's errors into causes and remedies.

use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use unanimo_messages::broker::Failure;

pub(crate) fn code(error: KafkaError) -> Code {
    error.rdkafka_error_code().unwrap_or(Code::Fail)
}

/// Whether a request has failed only because a leader or the group's coordinator is being chosen.
pub(crate) fn is_transient(code: Code) -> bool {
    matches!(
        code,
        Code::NotCoordinator
            | Code::CoordinatorLoadInProgress
            | Code::CoordinatorNotAvailable
            | Code::WaitingForCoordinator
            | Code::NotLeaderForPartition
            | Code::LeaderNotAvailable
            | Code::BrokerTransportFailure
    )
}

/// Whether a commit has failed because the group is rebalancing.
pub(crate) fn is_rebalance(code: Code) -> bool {
    matches!(
        code,
        Code::RebalanceInProgress | Code::IllegalGeneration | Code::UnknownMemberId | Code::AssignmentLost
    )
}

/// Translates an error of a request about a topic.
pub(crate) fn topic_failure(code: Code, topic: &str) -> Failure {
    match code {
        Code::UnknownTopicOrPartition | Code::UnknownTopic => Failure::Refused(format!(
            "Kafka has no topic {topic}: create it, for example with kafka-topics.sh --create --topic {topic} --partitions 12, \
             and on a single broker add --config flush.messages=1"
        )),
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => Failure::Refused(format!(
            "Kafka denies access to the topic {topic}: give the user Write to publish, or Read to subscribe, with kafka-acls.sh --add \
             --allow-principal User:NAME --operation OPERATION --topic {topic}"
        )),
        Code::GroupAuthorizationFailed => Failure::Refused(format!(
            "Kafka denies access to the consumer group of {topic}: run kafka-acls.sh --add --allow-principal User:NAME --operation Read \
             --group GROUP"
        )),
        Code::UnsupportedFeature | Code::UnsupportedVersion => Failure::Unavailable(format!(
            "the brokers are too old for a request for the topic {topic} ({code}): upgrade Kafka"
        )),
        Code::InvalidSessionTimeout => Failure::Refused(
            "the option `redeliver_after` is outside the range that the brokers accept: 6 s to 30 min, unless \
             group.min.session.timeout.ms and group.max.session.timeout.ms set other limits"
                .to_owned(),
        ),
        _ => {
            let cause = match code {
                Code::OperationTimedOut | Code::MessageTimedOut | Code::TimedOutQueue | Code::RequestTimedOut => "timed out".to_owned(),
                _ => code.to_string(),
            };
            Failure::Unavailable(format!(
                "a Kafka request for the topic {topic} failed ({cause}): check the brokers, their disks, and the in-sync replicas of the \
                 topic"
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_the_brokers_lack_asks_for_an_upgrade() {
        for code in [Code::UnsupportedFeature, Code::UnsupportedVersion] {
            let failure = topic_failure(code, "orders").to_string();
            assert!(failure.contains("upgrade Kafka"), "{failure}");
        }
    }
}
