//! Publishes messages to a stream.

use std::error::Error;
use std::iter::successors;

use async_nats::jetstream::context::{
    GetStreamByNameErrorKind, PublishError as Refusal, PublishErrorKind, RequestError, RequestErrorKind,
};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, ErrorCode};
use unanimo_messages::broker::{Failure, Link};
use unanimo_messages::{Message, PublishError, Publisher};

use crate::session::Connection;
use crate::{NatsOptions, headers};

const OTHER_DOMAIN: &str =
    "If the stream is in another JetStream domain, a subscriber needs the option `domain` instead";

/// Publishes to the stream whose subjects include a message's topic. The stream deduplicates messages within its
/// `duplicate_window`.
#[derive(Debug)]
pub struct NatsPublisher {
    options: NatsOptions,
    link: Link<Connection>,
}

impl NatsPublisher {
    /// A publisher that connects when it publishes its first message.
    pub fn new(options: NatsOptions) -> Self {
        Self {
            options,
            link: Link::default(),
        }
    }

    async fn store(&self, connection: &Connection, message: &Message) -> Result<(), PublishError> {
        let publish = PublishMessage::build()
            .payload(message.payload.clone())
            .headers(headers::write(message));
        let topic = &message.topic;
        let call = async {
            let sent = connection.jetstream.send_publish(topic.clone(), publish);
            sent.await?.await
        };
        let called = connection.run(&format!("Publish to \"{topic}\""), call).await;
        // A missing permission or stream concerns the whole topic, so the message is not at fault.
        match called.map_err(Failure::into_retryable)? {
            // A replicated stream of NATS 2.10 retains the id of a message that it has rejected, and reports its retry as a duplicate.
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
    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        check_subject(&message.topic)?;
        let connection = self.link.session(Connection::open(&self.options)).await;
        let connection = connection.map_err(Failure::into_retryable)?;
        self.store(&connection, message).await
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

/// The name of the stream that stores a subject.
pub(crate) async fn stream_of(connection: &Connection, topic: &str) -> Result<String, Failure> {
    let found = connection.run(".API.STREAM.NAMES", connection.jetstream.stream_by_subject(topic));
    found.await?.map_err(|error| match error.kind() {
        GetStreamByNameErrorKind::NotFound => Failure::Refused(format!(
            "no NATS stream stores the subject {topic}: create one, for example with nats stream add NAME --subjects {topic}. \
             {OTHER_DOMAIN}"
        )),
        _ if successors(error.source(), |&cause| cause.source()).any(is_transient) => Failure::Unavailable(format!(
            "JetStream request failed ({error}): it may be electing a leader; if this persists, check the server's log"
        )),
        _ => Failure::Unavailable(format!(
            "JetStream request failed ({error}): enable it with jetstream {{}} in the server's configuration, and for the account. \
             {OTHER_DOMAIN}"
        )),
    })
}

/// Whether a request has timed out, or the cluster has no leader.
fn is_transient(cause: &(dyn Error + 'static)) -> bool {
    let kind = cause.downcast_ref::<RequestError>().map(RequestError::kind);
    let code = cause
        .downcast_ref::<jetstream::Error>()
        .map(jetstream::Error::error_code);
    kind == Some(RequestErrorKind::TimedOut) || code == Some(ErrorCode::CLUSTER_NOT_AVAILABLE)
}
