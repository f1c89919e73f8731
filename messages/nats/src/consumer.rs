//! The durable consumer at the server, which stores the position of a subscription.

use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, FromConsumer as _, PullConsumer, pull};
use async_nats::jetstream::context::{ConsumerInfoError, ConsumerInfoErrorKind};
use async_nats::jetstream::stream::{ConsumerErrorKind, Stream};
use serde_json::json;
use unanimo_messages::broker::{Failure, Start, prefetch_limit, redelivery_time};

use crate::loss;
use crate::publisher::check_subject;
use crate::session::Connection;
use crate::source::Source;
use crate::stream::{self, includes, is_dedicated, unsafe_settings};

/// Finds the stream and the consumer, or creates the consumer. Stores a stop in it if it has missed messages:
/// see [`loss::detect`].
///
/// A consumer has one topic, and its name is unique in its stream. So in a stream with several subjects a new
/// consumer's name includes its topic. If the first topic took the plain name, two subscribers that start
/// together would overwrite each other's filter.
pub(crate) async fn find(
    connection: &Connection,
    source: &Source,
    has_subscribed: bool,
    skipped: Option<u64>,
) -> Result<(Stream, PullConsumer), Failure> {
    let (topic, name) = (&source.topic, &source.name);
    check_subject(topic)?;
    let stream = stream::find(connection, topic).await?;
    let is_dedicated = is_dedicated(&stream, topic);
    let long_name = format!("{name}~{}", topic.replace(['.', '/', '\\'], "~"));
    let found = match look_up(connection, &stream, name).await? {
        Some(consumer) if is_dedicated || includes(&consumer.cached_info().config.filter_subject, topic) => {
            Some(consumer)
        }
        _ => look_up(connection, &stream, &long_name).await?,
    };
    let consumer = match found {
        Some(consumer) => {
            let stop = loss::detect(&stream, consumer.cached_info(), skipped).filter(|_| is_dedicated);
            adjust(connection, source, &stream, consumer, stop).await?
        }
        None => {
            let has_messages = has_messages(connection, &stream, topic).await?;
            let start = Start::choose(source.options.start, has_subscribed, has_messages, topic, name)?;
            // Only publishers refuse these settings: a subscriber that waited would lose more.
            for (setting, problem) in unsafe_settings(&stream.cached_info().config) {
                tracing::warn!(setting, "{problem}");
            }
            let config = pull::Config {
                durable_name: Some(if is_dedicated { name.clone() } else { long_name }),
                ..new_config(source, start)
            };
            // The new consumer inherits the stream's limits.
            let created = create(connection, &stream, config).await?;
            adjust(connection, source, &stream, created, None).await?
        }
    };
    Ok((stream, consumer))
}

async fn look_up(
    connection: &Connection,
    stream: &Stream,
    name: &str,
) -> Result<Option<PullConsumer>, Failure> {
    let found = stream.get_consumer::<pull::Config>(name);
    let error = match connection.run(".API.CONSUMER.INFO", found).await? {
        Ok(consumer) => return Ok(Some(consumer)),
        Err(error) => error,
    };
    match error
        .downcast_ref::<ConsumerInfoError>()
        .map(ConsumerInfoError::kind)
    {
        Some(ConsumerInfoErrorKind::NotFound) => Ok(None),
        None | Some(ConsumerInfoErrorKind::InvalidName) => Err(Failure::Refused(format!(
            "cannot use {name:?} as a pull consumer ({error}): choose another name"
        ))),
        Some(_) => Err(unavailable(&*error)),
    }
}

async fn has_messages(connection: &Connection, stream: &Stream, topic: &str) -> Result<bool, Failure> {
    let subject = format!("STREAM.INFO.{}", stream.cached_info().config.name);
    let info = connection
        .call(&subject, &json!({ "subjects_filter": topic }))
        .await?;
    Ok(info["state"]["subjects"][topic]
        .as_u64()
        .is_some_and(|count| count > 0))
}

fn new_config(source: &Source, start: Start) -> pull::Config {
    pull::Config {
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
        // Allows a single pending pull request, and so one reader at a time. Two readers would process
        // messages out of order.
        max_waiting: 1,
        filter_subject: source.topic.clone(),
        ..pull::Config::default()
    }
}

/// Refuses an existing consumer whose settings could lose or reorder messages. Otherwise updates its options,
/// and its description if there is a new one.
async fn adjust(
    connection: &Connection,
    source: &Source,
    stream: &Stream,
    consumer: PullConsumer,
    description: Option<String>,
) -> Result<PullConsumer, Failure> {
    let wanted = new_config(source, Start::First);
    let current = consumer.cached_info().config.clone();
    let current = pull::Config::try_from_consumer_config(current).map_err(|error| unavailable(&*error))?;
    let config = pull::Config {
        ack_wait: wanted.ack_wait,
        max_ack_pending: wanted.max_ack_pending,
        description: description.or_else(|| current.description.clone()),
        ..current.clone()
    };
    let is_compatible = config.ack_policy == wanted.ack_policy
        && config.max_waiting == wanted.max_waiting
        && config.filter_subject == wanted.filter_subject
        && config.max_deliver <= 0
        && !config.headers_only
        && !config.memory_storage
        && config.inactive_threshold.is_zero();
    if !is_compatible {
        return Err(Failure::Refused(format!(
            "the consumer {} has incompatible settings: it needs ack explicit, max-waiting 1, no max-deliver, no headers-only, no \
             memory storage, no inactive threshold (also in the stream's consumer limits), and the filter {}. Let the subscriber create it, or \
             choose another name",
            consumer.cached_info().name,
            source.topic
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

fn unavailable(error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::Unavailable(format!("JetStream request failed: {error}"))
}
