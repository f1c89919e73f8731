//! Refuses the attributes of a queue that lose or reorder messages.
//!
//! SQS does not show that a message has expired, so no subscriber could stop at the gap. Therefore a
//! publisher requires the longest retention. A subscriber accepts a shorter one, because it would lose more
//! by waiting. A standard queue needs no check: its name cannot end in `.fifo`.

use std::time::Duration;

use aws_sdk_sqs::Client;
use aws_sdk_sqs::error::ProvideErrorMetadata as _;
use aws_sdk_sqs::types::QueueAttributeName::{MessageRetentionPeriod, RedrivePolicy};
use unanimo_messages::broker::{Failure, refuse_setting, refuse_settings};

use crate::queue::{MAX_RETENTION, Queue, is_denied};

/// How long a check counts. SQS has no connection that an operator's change would end.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Publisher,
    Subscriber,
}

pub(crate) async fn check(client: &Client, queue: &Queue, role: Role) -> Result<(), Failure> {
    let Queue { name, url } = queue;
    let get = client.get_queue_attributes().queue_url(url);
    let get = get
        .attribute_names(RedrivePolicy)
        .attribute_names(MessageRetentionPeriod);
    let attributes = match get.send().await {
        Ok(got) => got.attributes.unwrap_or_default(),
        Err(error) if error.code().is_some_and(is_denied) => {
            let problem = format!(
                "the client's role may not read the attributes of the queue {name}, so it may lose messages. Permit \
                 sqs:GetQueueAttributes in the role's policy"
            );
            return refuse_setting("unchecked_queue", &problem);
        }
        Err(error) => return Err(queue.failure(&error)),
    };
    let remedy = format!("Run: aws sqs set-queue-attributes --queue-url {url} --attributes");
    let mut problems = Vec::new();
    if attributes
        .get(&RedrivePolicy)
        .is_some_and(|policy| !policy.is_empty())
    {
        let problem = format!(
            "the queue {name} moves a message away after some deliveries, and later ones of its key overtake it. The consumer keeps its \
             own dead letters. {remedy} '{{\"RedrivePolicy\":\"\"}}'"
        );
        problems.push((RedrivePolicy.as_str(), problem));
    }
    let retention = attributes
        .get(&MessageRetentionPeriod)
        .and_then(|seconds| seconds.parse::<u32>().ok());
    if let Some(seconds) = retention.filter(|seconds| role == Role::Publisher && *seconds < MAX_RETENTION) {
        let problem = format!(
            "the queue {name} drops messages after {seconds} s, and tells no consumer. {remedy} MessageRetentionPeriod={MAX_RETENTION}"
        );
        problems.push((MessageRetentionPeriod.as_str(), problem));
    }
    refuse_settings(problems)
}
