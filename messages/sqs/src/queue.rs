//! Finds queues by name, and translates errors.

use std::error::Error;
use std::fmt::Debug;

use aws_sdk_sqs::Client;
use aws_sdk_sqs::error::{ProvideErrorMetadata, SdkError};
use unanimo_messages::broker::{Failure, error_chain};

/// Suffix of FIFO queues. Other queues keep no order.
const SUFFIX: &str = ".fifo";

/// Maximum length of a name without the suffix.
const MAX_NAME: usize = 75;

/// The longest time for which SQS keeps a message, in seconds: 14 days.
pub(crate) const MAX_RETENTION: u32 = 14 * 24 * 3600;

/// The name of a topic's queue.
pub(crate) fn name(topic: &str) -> Result<String, Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if (1..=MAX_NAME).contains(&topic.len()) && topic.chars().all(is_allowed) {
        return Ok(format!("{topic}{SUFFIX}"));
    }
    Err(Failure::Refused(format!(
        "{topic:?} cannot be the name of a queue of SQS: use at most {MAX_NAME} letters, digits, hyphens and underscores; \
         {SUFFIX} is appended"
    )))
}

/// A queue in the client's account and region.
#[derive(Clone, Debug)]
pub(crate) struct Queue {
    pub(crate) name: String,
    /// The URL. It stays valid if the queue is deleted and created again.
    pub(crate) url: String,
}

impl Queue {
    pub(crate) async fn find(client: &Client, name: String) -> Result<Self, Failure> {
        let found = client.get_queue_url().queue_name(&name).send().await;
        let found = found.map_err(|error| failure(&error, &name))?;
        Ok(Self {
            url: found.queue_url.unwrap_or_default(),
            name,
        })
    }

    /// Translates an error of a request for this queue.
    pub(crate) fn failure<E>(&self, error: &SdkError<E>) -> Failure
    where
        E: ProvideErrorMetadata + Error + 'static,
    {
        failure(error, &self.name)
    }
}

/// Whether an error code stands for a missing permission.
pub(crate) fn is_denied(code: &str) -> bool {
    matches!(code, "AccessDenied" | "AccessDeniedException")
}

fn failure<E, R>(error: &SdkError<E, R>, queue: &str) -> Failure
where
    E: ProvideErrorMetadata + Error + 'static,
    R: Debug,
{
    let Some(code) = error.code() else {
        let error = error_chain(error);
        return Failure::Unavailable(format!(
            "SQS request for the queue {queue} failed ({error}): check the client's region, endpoint and credentials, and the network"
        ));
    };
    let detail = error.message().unwrap_or(code);
    match code {
        "AWS.SimpleQueueService.NonExistentQueue" | "QueueDoesNotExist" => Failure::Refused(format!(
            "there is no queue {queue} in the account and the region of the SQS client, or its role may not use it. To create it: \
             aws sqs create-queue --queue-name {queue} --attributes FifoQueue=true,MessageRetentionPeriod={MAX_RETENTION}"
        )),
        _ if is_denied(code) => Failure::Refused(format!(
            "SQS denied access for the client's role: {detail}. Permit the action on the queue {queue} in the role's policy"
        )),
        "RequestThrottled" | "ThrottlingException" => Failure::Unavailable(format!(
            "SQS throttles requests for the queue {queue}: {detail}. Set its attributes \
             FifoThroughputLimit=perMessageGroupId and DeduplicationScope=messageGroup"
        )),
        _ => Failure::Unavailable(format!("SQS returned {code} for the queue {queue}: {detail}")),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use aws_sdk_sqs::error::ErrorMetadata;
    use aws_sdk_sqs::operation::send_message::SendMessageError;

    use super::*;

    #[test]
    fn a_topic_is_the_name_of_a_queue() {
        assert_eq!(name("orders_2-new").unwrap(), "orders_2-new.fifo");
        assert_eq!(name(&"a".repeat(75)).unwrap().len(), 80);
        for topic in ["", "orders.fifo", "two words", "Zoë", &"a".repeat(76)] {
            assert!(matches!(name(topic), Err(Failure::Refused(_))), "{topic}");
        }
    }

    #[test]
    fn each_failure_has_its_remedy() {
        for (code, is_refused, remedy) in [
            ("AWS.SimpleQueueService.NonExistentQueue", true, "create-queue"),
            ("AccessDenied", true, "role's policy"),
            ("RequestThrottled", false, "FifoThroughputLimit"),
            ("ExpiredToken", false, "the token has expired"),
        ] {
            let metadata = ErrorMetadata::builder()
                .code(code)
                .message("the token has expired");
            let error = SendMessageError::generic(metadata.build());
            let failure = failure(&SdkError::service_error(error, ()), "orders.fifo");
            assert_eq!(matches!(failure, Failure::Refused(_)), is_refused, "{code}");
            let (Failure::Refused(reason) | Failure::Unavailable(reason)) = failure;
            assert!(
                reason.contains(remedy) && reason.contains("orders.fifo"),
                "{reason}"
            );
        }
    }
}
