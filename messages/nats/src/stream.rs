//! The stream that stores a topic, and the settings with which it loses messages that it has confirmed.

use std::error::Error;
use std::iter::successors;

use async_nats::jetstream::context::{GetStreamByNameErrorKind, RequestError, RequestErrorKind};
use async_nats::jetstream::stream::{
    Config, DiscardPolicy, PersistenceMode, RetentionPolicy, StorageType, Stream,
};
use async_nats::jetstream::{self, ErrorCode};
use serde_json::{Value, json};
use unanimo_messages::broker::{Failure, refuse_setting, refuse_settings};

use crate::session::Connection;

/// The name by which the environment accepts streams whose settings cannot be read.
const HIDDEN: &str = "stream_settings";

const OTHER_DOMAIN: &str = "If the stream is in another JetStream domain, set the option `domain` instead";

/// Refuses a topic whose stream can lose a confirmed message. Names all such settings at once.
pub(crate) async fn check(connection: &Connection, topic: &str) -> Result<(), Failure> {
    match problems(connection, topic).await {
        Ok(problems) => refuse_settings(problems),
        // The failure has the better remedy: a permission, a domain, or a stream.
        Err(failure) => refuse_setting(HIDDEN, "").or(Err(failure)),
    }
}

async fn problems(connection: &Connection, topic: &str) -> Result<Vec<(&'static str, String)>, Failure> {
    let stream = find(connection, topic).await?;
    let config = &stream.cached_info().config;
    let mut problems = unsafe_settings(config);
    if config.retention == RetentionPolicy::Interest && !has_consumer(connection, &config.name, topic).await?
    {
        let problem = format!(
            "the NATS stream {} has interest retention and no durable consumer of {topic}, so it drops each message. Start the subscribers \
             of {topic}, or recreate the stream with --retention limits",
            config.name
        );
        problems.push(("retention", problem));
    }
    Ok(problems)
}

/// The name of each setting that loses messages, with its consequence and its remedy.
pub(crate) fn unsafe_settings(config: &Config) -> Vec<(&'static str, String)> {
    let stream = &config.name;
    let rules = [
        (
            "storage",
            config.storage == StorageType::Memory,
            "is in memory, so a restart loses its messages. Recreate it with --storage file".to_owned(),
        ),
        (
            "persist_mode",
            config.persist_mode == Some(PersistenceMode::Async),
            "confirms messages before it writes them, so a crash loses them. Recreate it with the default persist mode".to_owned(),
        ),
        (
            "discard",
            (config.max_messages > 0 || config.max_bytes > 0) && config.discard == DiscardPolicy::Old,
            format!("drops its oldest messages when it is full, even unread ones. Run `nats stream edit {stream} --discard new`"),
        ),
        (
            "discard_new_per_subject",
            config.max_messages_per_subject > 0 && !config.discard_new_per_subject,
            format!(
                "drops the oldest messages of a full subject, even unread ones. Run `nats stream edit {stream} --discard new \
                 --discard-per-subject`"
            ),
        ),
    ];
    let broken = rules.into_iter().filter(|(_, is_broken, _)| *is_broken);
    broken
        .map(|(name, _, problem)| (name, format!("the NATS stream {stream} {problem}")))
        .collect()
}

/// Whether a durable consumer of the stream receives the topic.
async fn has_consumer(connection: &Connection, stream: &str, topic: &str) -> Result<bool, Failure> {
    let receives = |consumer: &Value| {
        let config = &consumer["config"];
        let covers = |filter: &Value| includes(filter.as_str().unwrap_or_default(), topic);
        config["durable_name"].is_string()
            && match config["filter_subjects"].as_array() {
                Some(filters) => filters.iter().any(covers),
                None => covers(&config["filter_subject"]),
            }
    };
    let (subject, mut offset) = (format!("CONSUMER.LIST.{stream}"), 0);
    loop {
        let page = connection.call(&subject, &json!({ "offset": offset })).await?;
        match page["consumers"]
            .as_array()
            .filter(|consumers| !consumers.is_empty())
        {
            None => return Ok(false),
            Some(consumers) if consumers.iter().any(receives) => return Ok(true),
            Some(consumers) => offset += consumers.len(),
        }
    }
}

/// Whether a consumer's filter includes a topic. An empty filter includes all.
pub(crate) fn includes(filter: &str, topic: &str) -> bool {
    let mut words = topic.split('.');
    for pattern in filter.split('.') {
        match (pattern, words.next()) {
            ("" | ">", Some(_)) => return true,
            (pattern, Some(word)) if pattern == "*" || pattern == word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}

/// Whether all messages of a stream have this topic.
pub(crate) fn is_dedicated(stream: &Stream, topic: &str) -> bool {
    let config = &stream.cached_info().config;
    config.subjects == [topic] && config.sources.as_ref().is_none_or(Vec::is_empty)
}

/// The stream that stores a topic, with its current state.
pub(crate) async fn find(connection: &Connection, topic: &str) -> Result<Stream, Failure> {
    let name = stream_of(connection, topic).await?;
    let found = connection
        .run(".API.STREAM.INFO", connection.jetstream.get_stream(&name))
        .await?;
    found.map_err(|error| Failure::Unavailable(format!("JetStream request failed: {error}")))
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
