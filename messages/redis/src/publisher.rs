//! Publishes messages to streams.

use std::sync::atomic::{AtomicBool, Ordering};

use redis::RedisError;
use unanimo_messages::broker::{Failure, Link};
use unanimo_messages::{Message, PublishError, Publisher};

use crate::RedisOptions;
use crate::entry::{append, array, text};
use crate::session::{Connection, failure};

/// The default maximum size of a value in Redis. The server closes the connection for a larger one.
const MAX_PAYLOAD: usize = 512 * 1024 * 1024;

/// The settings that limit the size of a value, and of a whole command.
const LIMITS: [&str; 2] = ["proto-max-bulk-len", "client-query-buffer-limit"];

/// The lowest value that Redis accepts for either of the [`LIMITS`].
const LOWEST_MAX_PAYLOAD: usize = 1024 * 1024;

/// Publishes to the stream that has the name of a message's topic, and creates the stream if it is missing.
#[derive(Debug)]
pub struct RedisPublisher {
    options: RedisOptions,
    link: Link<Connection>,
    has_checked_settings: AtomicBool,
}

impl RedisPublisher {
    /// A publisher that connects when it publishes its first message.
    pub fn new(options: RedisOptions) -> Self {
        Self {
            options,
            link: Link::default(),
            has_checked_settings: AtomicBool::new(false),
        }
    }

    /// After a failed publish, returns the name and value of a limit that the payload exceeds. None if `CONFIG GET` is unavailable.
    ///
    /// The publish error itself does not name the cause, because the server closes the connection while the payload is being sent.
    async fn exceeded_limit(&self, error: &RedisError, size: usize) -> Option<(&'static str, usize)> {
        let may_be_size = error.code().is_none_or(|code| code == "ERR");
        if size <= LOWEST_MAX_PAYLOAD || !may_be_size {
            return None;
        }
        let connection = Connection::open(&self.options).await.ok()?;
        for name in LIMITS {
            let limit = setting(&connection, name)
                .await
                .and_then(|limit| limit.parse().ok());
            if let Some(limit) = limit.filter(|limit| size > *limit) {
                return Some((name, limit));
            }
        }
        None
    }
}

impl Publisher for RedisPublisher {
    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        if message.payload.len() > MAX_PAYLOAD {
            let reason =
                "it is larger than 512 MiB, which Redis does not accept: send a smaller message".to_owned();
            return Err(PublishError::Refused { reason });
        }
        let connection = self.link.session(Connection::open(&self.options)).await;
        let connection = connection.map_err(Failure::into_retryable)?;
        if !self.has_checked_settings.swap(true, Ordering::Relaxed) {
            warn_of_loss(&connection).await;
        }
        match connection.run(&append(message)).await {
            Ok(_) => Ok(()),
            Err(error) => match self.exceeded_limit(&error, message.payload.len()).await {
                Some((name, limit)) => Err(PublishError::Refused {
                    reason: format!(
                        "it is larger than {limit} bytes, the {name} of Redis: raise that limit, or send a smaller message"
                    ),
                }),
                // All other errors concern the whole topic, not this message.
                None => Err(failure(&error, &message.topic).into_retryable()),
            },
        }
    }
}

/// A setting of the server. None if `CONFIG GET` fails or returns no value.
async fn setting(connection: &Connection, name: &str) -> Option<String> {
    let answer = connection.run(redis::cmd("CONFIG").arg("GET").arg(name)).await;
    let value = array(answer.ok()?).into_iter().nth(1);
    value.and_then(text)
}

/// Warns of settings with which the server may lose confirmed messages. Ignores settings that `CONFIG GET` cannot read.
async fn warn_of_loss(connection: &Connection) {
    let mut settings = Vec::new();
    for name in ["appendonly", "appendfsync", "maxmemory-policy"] {
        settings.push(setting(connection, name).await);
    }
    let [log, sync, eviction] = &settings[..] else {
        return;
    };
    let differs = |setting: &Option<String>, safe: &str| setting.as_ref().is_some_and(|value| value != safe);
    if differs(log, "yes") || differs(sync, "always") {
        tracing::warn!(
            server = &*connection.server,
            "Redis confirms messages before fsync: set appendonly yes and appendfsync always"
        );
    }
    if eviction
        .as_ref()
        .is_some_and(|policy| policy.starts_with("allkeys"))
    {
        tracing::warn!(
            server = &*connection.server,
            "Redis evicts whole streams at maxmemory: set maxmemory-policy noeviction"
        );
    }
}
