//! The task of a subscription: receives messages, and extends the deadlines of unacknowledged ones.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_sqs::Config;
use aws_sdk_sqs::config::timeout::TimeoutConfig;
use aws_sdk_sqs::error::ProvideErrorMetadata as _;
use aws_sdk_sqs::types::{Message, MessageSystemAttributeName};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use unanimo_messages::Delivery;
use unanimo_messages::broker::{DeliverySender, Failure};
use uuid::Uuid;

use crate::entry;
use crate::settings::CHECK_INTERVAL;
use crate::source::{BATCH, Source, SqsReceipt};

/// Duration of a long poll: the maximum that SQS allows.
const POLL_SECONDS: i32 = 20;

/// Timeout of a long poll. The client's own timeouts may be shorter than the poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// Retry delay after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(500);

pub(crate) struct Reader {
    source: Arc<Source>,
    deliveries: DeliverySender<SqsReceipt>,
    /// The idempotency key of the next request. If a reply was lost, SQS replays it to a retry with this key.
    /// With a new key, the messages of the lost reply would stay invisible until their deadline.
    request: Uuid,
}

impl Reader {
    pub(crate) fn new(source: Arc<Source>, deliveries: DeliverySender<SqsReceipt>) -> Self {
        Self {
            source,
            deliveries,
            request: Uuid::now_v7(),
        }
    }

    /// Runs until the subscriber is dropped.
    pub(crate) async fn run(mut self) {
        let source = Arc::clone(&self.source);
        tokio::select! {
            () = self.read() => {}
            () = extend_deadlines(&source) => {}
        }
    }

    async fn read(&mut self) {
        loop {
            let Err(failure) = self.follow().await;
            if self.deliveries.send(Err(failure.into())).await.is_err() {
                return;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Delivers messages until an error occurs.
    async fn follow(&mut self) -> Result<Infallible, Failure> {
        let source = Arc::clone(&self.source);
        let (options, queue) = (&source.options, source.queue().await?);
        let timeouts = TimeoutConfig::builder()
            .read_timeout(POLL_TIMEOUT)
            .operation_attempt_timeout(POLL_TIMEOUT)
            .disable_operation_timeout()
            .build();
        let mut next_check = Instant::now();
        loop {
            let room = source.outstanding.room(options.prefetch).await;
            if Instant::now() >= next_check {
                source.check_settings().await?;
                next_check = Instant::now() + CHECK_INTERVAL;
            }
            let receive = options.client.receive_message().queue_url(&queue.url);
            let receive = receive
                .receive_request_attempt_id(self.request)
                .max_number_of_messages(room.messages.min(BATCH) as i32)
                .wait_time_seconds(POLL_SECONDS)
                .visibility_timeout(options.visibility_timeout())
                .message_attribute_names("All")
                .message_system_attribute_names(MessageSystemAttributeName::MessageGroupId)
                .customize()
                .config_override(Config::builder().timeout_config(timeouts.clone()));
            let received = receive.send().await;
            // SQS rejects an idempotency key once a message of the lost reply has been deleted or had its
            // deadline extended. A rejected key is replaced, because SQS retains it for five minutes.
            let may_replay = matches!(&received, Err(error) if error.code() != Some("InvalidParameterValue"));
            if !may_replay {
                self.request = Uuid::now_v7();
            }
            let received = received.map_err(|error| queue.failure(&error))?;
            for message in received.messages.unwrap_or_default() {
                self.deliver(message).await;
            }
        }
    }

    async fn deliver(&self, received: Message) {
        let (Some(id), Some(handle)) = (&received.message_id, &received.receipt_handle) else {
            return;
        };
        let bytes = received.body.as_ref().map_or(0, String::len);
        // Skips a message that is still outstanding in this process, which SQS redelivers if its deadline was
        // extended too late.
        let Some(guard) = self.source.outstanding.add(id.clone(), handle.clone(), bytes) else {
            return;
        };
        let message = entry::read(received, &self.source.topic);
        let receipt = SqsReceipt(guard);
        // An error means that the subscriber was dropped, which ends this task.
        let _ = self.deliveries.send(Ok(Delivery { message, receipt })).await;
    }
}

async fn extend_deadlines(source: &Source) {
    let every = Duration::from_secs(source.options.visibility_timeout().unsigned_abs().into()) / 3;
    let mut has_warned = false;
    loop {
        sleep(every).await;
        let handles: Vec<String> = source
            .outstanding
            .all()
            .into_iter()
            .map(|(_, handle)| handle)
            .collect();
        let extended = join_all(handles.chunks(BATCH).map(|handles| source.extend(handles)));
        let extended: Result<(), Failure> = match timeout(every, extended).await {
            Ok(extended) => extended.into_iter().collect(),
            Err(_) => Err(Failure::Unavailable(format!("timed out after {every:?}"))),
        };
        match extended {
            Ok(()) => {}
            // Warns once, because no other call reveals that the role lacks the permission to extend
            // visibility timeouts.
            Err(Failure::Refused(error)) if !has_warned => {
                has_warned = true;
                tracing::warn!(topic = source.topic, %error, "cannot extend visibility timeouts; slow messages are redelivered");
            }
            Err(failure) => {
                tracing::debug!(
                    topic = source.topic,
                    ?failure,
                    "cannot extend visibility timeouts"
                );
            }
        }
    }
}
