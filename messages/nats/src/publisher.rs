//! Publishes messages to a stream.

use std::error::Error as _;
use std::time::Duration;

use async_nats::HeaderMap;
use async_nats::jetstream::context::{PublishError as Refusal, PublishErrorKind};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, ErrorCode};
use tokio::time::Instant;
use unanimo_messages::broker::{Failure, Link, Session, TopicLinks};
use unanimo_messages::{Message, PublishError, Publisher};

use crate::session::Connection;
use crate::stream::{self, stream_of};
use crate::{NatsOptions, headers};

/// How long the check of a stream counts. An operator may edit the stream, or delete its consumer, while the
/// connection lasts.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Publishes to the stream whose subjects include a message's topic, unless its settings can lose confirmed
/// messages. The stream deduplicates messages within its `duplicate_window`.
#[derive(Debug)]
pub struct NatsPublisher {
    options: NatsOptions,
    link: Link<Connection>,
    routes: TopicLinks<Route>,
}

/// A connection on which the stream of one topic has passed its check.
#[derive(Clone, Debug)]
struct Route {
    connection: Connection,
    checked_at: Instant,
}

impl Session for Route {
    fn is_open(&self) -> bool {
        self.connection.is_open() && self.checked_at.elapsed() < CHECK_INTERVAL
    }
}

impl NatsPublisher {
    /// A publisher that connects when it publishes its first message.
    pub fn new(options: NatsOptions) -> Self {
        Self {
            options,
            link: Link::default(),
            routes: TopicLinks::default(),
        }
    }

    async fn route(&self, topic: &str) -> Result<Route, Failure> {
        // Boxed, so that these rare steps do not enlarge the future of every publish.
        let open = async {
            let connection = Box::pin(self.link.session(Connection::open(&self.options))).await?;
            Box::pin(stream::check(&connection, topic)).await?;
            Ok(Route {
                connection,
                checked_at: Instant::now(),
            })
        };
        self.routes.session(topic, open).await
    }

    async fn store(
        &self,
        connection: &Connection,
        message: &Message,
        headers: HeaderMap,
    ) -> Result<(), PublishError> {
        let publish = PublishMessage::build()
            .payload(message.payload.clone())
            .headers(headers);
        let topic = &message.topic;
        let call = async {
            let sent = connection.jetstream.send_publish(topic.clone(), publish);
            sent.await?.await
        };
        let called = connection.run(&format!("Publish to \"{topic}\""), call).await;
        // A missing permission or stream concerns the whole topic, so the message is not at fault.
        match called.map_err(Failure::into_retryable)? {
            // A replicated stream of NATS 2.10 retains the id of a message that it has rejected, and reports
            // its retry as a duplicate.
            Ok(ack) if ack.sequence == 0 => {
                let reason = format!(
                    "the stream of {topic} has not stored the message, probably because it was full, and rejects it until its \
                     duplicate_window has passed"
                );
                Err(PublishError::Unavailable { reason })
            }
            Ok(_) => Ok(()),
            Err(error) if error.kind() == PublishErrorKind::StreamNotFound => {
                let stream = stream_of(connection, topic)
                    .await
                    .map_err(Failure::into_retryable)?;
                let reason = format!("the stream {stream} does not answer: it may be electing a leader");
                Err(PublishError::Unavailable { reason })
            }
            Err(error) => Err(self.refusal(connection, &error, topic).into()),
        }
    }

    fn refusal(&self, connection: &Connection, error: &Refusal, topic: &str) -> Failure {
        let code = error
            .source()
            .and_then(|cause| cause.downcast_ref::<jetstream::Error>());
        match (error.kind(), code.map(jetstream::Error::error_code)) {
            (PublishErrorKind::MaxPayloadExceeded, _) => Failure::Refused(format!(
                "it is larger than NATS accepts ({} bytes with its headers): send a smaller message, or raise max_payload of the server",
                connection.client.max_payload()
            )),
            (_, Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)) => Failure::Refused(format!(
                "it is larger than the stream of {topic} accepts: send a smaller message, or raise the stream's max_msg_size"
            )),
            (_, Some(ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM)) => {
                Failure::Refused("its headers are larger than 64 KiB: shorten its key".to_owned())
            }
            (_, Some(ErrorCode::STREAM_STORE_FAILED)) => Failure::Unavailable(format!(
                "the stream of {topic} is full ({error}): purge consumed messages, or raise its limits"
            )),
            (PublishErrorKind::TimedOut, _) => Failure::Unavailable(format!(
                "publish to NATS timed out after {:?}: check the server's log and its disk",
                self.options.confirm_timeout
            )),
            _ => Failure::Unavailable(format!("cannot publish to NATS: {error}")),
        }
    }
}

impl Publisher for NatsPublisher {
    fn check(&self) -> Result<(), String> {
        self.options.check().map_err(|failure| failure.to_string())
    }

    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        check_subject(&message.topic)?;
        let headers = headers::write(message)?;
        let route = self
            .route(&message.topic)
            .await
            .map_err(Failure::into_retryable)?;
        self.store(&route.connection, message, headers).await
    }
}

/// Refuses a topic that contains a wildcard, or is not a valid NATS subject.
pub(crate) fn check_subject(topic: &str) -> Result<(), Failure> {
    let is_token = |token: &str| {
        !token.is_empty()
            && !token.contains(|c: char| c.is_whitespace() || c.is_control() || matches!(c, '*' | '>'))
    };
    if topic.split('.').all(is_token) {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "{topic:?} is not a valid NATS subject: use words that are separated by dots, without spaces, * and >"
    )))
}
