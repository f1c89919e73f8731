//! The durable consumer at the server, which stores the position of a subscription.

use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, FromConsumer as _, PullConsumer, pull};
use async_nats::jetstream::context::{ConsumerInfoError, ConsumerInfoErrorKind};
use async_nats::jetstream::stream::{ConsumerErrorKind, DiscardPolicy, Stream};
use unanimo_messages::broker::{Failure, Start, prefetch_limit, redelivery_time};

use crate::publisher::{check_subject, stream_of};
use crate::session::Connection;
use crate::source::Source;

/// Finds the consumer, or creates it.
pub(crate) async fn find(
    connection: &Connection,
    source: &Source,
    has_subscribed: bool,
) -> Result<PullConsumer, Failure> {
    let (topic, name) = (&source.topic, &source.name);
    check_subject(topic)?;
    let stream = stream_of(connection, topic).await?;
    let info = connection.jetstream.get_stream(&stream);
    let stream = connection.run(".API.STREAM.INFO", info).await?;
    let stream = stream.map_err(|error| unavailable(&error))?;
    let found = stream.get_consumer::<pull::Config>(name);
    let error = match connection.run(".API.CONSUMER.INFO", found).await? {
        Ok(consumer) => return adjust(connection, source, &stream, consumer).await,
        Err(error) => error,
    };
    match error
        .downcast_ref::<ConsumerInfoError>()
        .map(ConsumerInfoError::kind)
    {
        Some(ConsumerInfoErrorKind::NotFound) => {
            let has_messages = stream.cached_info().state.messages > 0;
            let start = Start::choose(source.options.start, has_subscribed, has_messages, topic, name)?;
            warn_of_loss(&stream);
            create(connection, &stream, new_config(source, start)).await
        }
        None | Some(ConsumerInfoErrorKind::InvalidName) => Err(Failure::Refused(format!(
            "cannot use {name:?} as a pull consumer ({error}): choose another name"
        ))),
        Some(_) => Err(unavailable(&*error)),
    }
}

fn new_config(source: &Source, start: Start) -> pull::Config {
    pull::Config {
        durable_name: Some(source.name.clone()),
        deliver_policy: match start {
            Start::First => DeliverPolicy::All,
            Start::Next => DeliverPolicy::New,
        },
        ack_policy: AckPolicy::Explicit,
        ack_wait: redelivery_time(source.options.redeliver_after),
        // Zero would select the server's default.
        max_ack_pending: prefetch_limit(source.options.prefetch)
            .try_into()
            .unwrap_or(i64::MAX),
        // Allows a single pending pull request, and so one reader at a time. Two readers would process messages out of order.
        max_waiting: 1,
        filter_subject: source.topic.clone(),
        ..pull::Config::default()
    }
}

/// Refuses an existing consumer whose settings could lose or reorder messages. Otherwise updates its options.
async fn adjust(
    connection: &Connection,
    source: &Source,
    stream: &Stream,
    consumer: PullConsumer,
) -> Result<PullConsumer, Failure> {
    let wanted = new_config(source, Start::First);
    let current = consumer.cached_info().config.clone();
    let current = pull::Config::try_from_consumer_config(current).map_err(|error| unavailable(&*error))?;
    let config = pull::Config {
        ack_wait: wanted.ack_wait,
        max_ack_pending: wanted.max_ack_pending,
        ..current.clone()
    };
    let is_compatible = config.ack_policy == wanted.ack_policy
        && config.max_waiting == wanted.max_waiting
        && config.filter_subject == wanted.filter_subject
        && config.max_deliver <= 0
        && !config.headers_only;
    if !is_compatible {
        return Err(Failure::Refused(format!(
            "the consumer {} has incompatible settings: it needs ack explicit, max-waiting 1, no max-deliver, no headers-only, and the \
             filter {}. Let the subscriber create it, or choose another name",
            source.name, source.topic
        )));
    }
    if config == current {
        return Ok(consumer);
    }
    create(connection, stream, config).await
}

async fn create(
    connection: &Connection,
    stream: &Stream,
    config: pull::Config,
) -> Result<PullConsumer, Failure> {
    let created = stream.create_consumer(config);
    let created = connection.run(".API.CONSUMER.CREATE", created).await?;
    created.map_err(|error| match error.kind() {
        ConsumerErrorKind::JetStream(error) => {
            Failure::Refused(format!("NATS refused to create the consumer: {error}"))
        }
        _ => unavailable(&error),
    })
}

/// Warns if the stream deletes old messages at a limit.
fn warn_of_loss(stream: &Stream) {
    let config = &stream.cached_info().config;
    let has_limit = config.max_messages > 0 || config.max_bytes > 0;
    if has_limit && config.discard == DiscardPolicy::Old {
        tracing::warn!(
            stream = config.name,
            "a full stream drops its oldest messages, even unconsumed ones: set its discard policy to new"
        );
    }
    if config.max_messages_per_subject > 0 && !config.discard_new_per_subject {
        tracing::warn!(
            stream = config.name,
            "a full subject drops its oldest messages, even unconsumed ones: set the stream's discard_new_per_subject"
        );
    }
}

fn unavailable(error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::Unavailable(format!("JetStream request failed: {error}"))
}
