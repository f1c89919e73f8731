//! Publishes messages to streams.

use redis::RedisError;
use unanimo_messages::broker::{Failure, Link};
use unanimo_messages::{Message, PublishError, Publisher};

use crate::RedisOptions;
use crate::entry::append;
use crate::session::{Connection, failure};
use crate::settings::{self, setting};

/// The default maximum size of a value in Redis. The server closes the connection for a larger one.
const MAX_PAYLOAD: usize = 512 * 1024 * 1024;

/// The settings that limit the size of a value, and of a whole command.
const LIMITS: [&str; 2] = ["proto-max-bulk-len", "client-query-buffer-limit"];

/// The lowest value that Redis accepts for either of the [`LIMITS`].
const LOWEST_MAX_PAYLOAD: usize = 1024 * 1024;

/// Publishes to the stream that has the name of a message's topic, and creates the stream if it is missing.
/// It publishes nothing to a server whose settings can lose confirmed messages.
#[derive(Debug)]
pub struct RedisPublisher {
    options: RedisOptions,
    link: Link<Connection>,
}

impl RedisPublisher {
    /// A publisher that connects when it publishes its first message.
    pub fn new(options: RedisOptions) -> Self {
        Self {
            options,
            link: Link::default(),
        }
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        let connection = Connection::open(&self.options).await?;
        settings::check(&connection).await?;
        Ok(connection)
    }

    /// After a failed publish, returns the name and value of a limit that the payload exceeds. None if
    /// `CONFIG GET` is unavailable.
    ///
    /// The publish error itself does not name the cause, because the server closes the connection while the
    /// payload is being sent.
    async fn exceeded_limit(&self, error: &RedisError, size: usize) -> Option<(&'static str, usize)> {
        let may_be_size = error.code().is_none_or(|code| code == "ERR");
        if size <= LOWEST_MAX_PAYLOAD || !may_be_size {
            return None;
        }
        let connection = Connection::open(&self.options).await.ok()?;
        for name in LIMITS {
            let limit = setting(&connection, name).await.ok()?;
            let limit = limit.and_then(|limit| limit.parse().ok());
            if let Some(limit) = limit.filter(|limit| size > *limit) {
                return Some((name, limit));
            }
        }
        None
    }
}

impl Publisher for RedisPublisher {
    fn check(&self) -> Result<(), String> {
        self.options.check().map_err(|failure| failure.to_string())
    }

    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        if message.payload.len() > MAX_PAYLOAD {
            let reason =
                "it is larger than 512 MiB, which Redis does not accept: send a smaller message".to_owned();
            return Err(PublishError::Refused { reason });
        }
        let connection = self.link.session(self.connect()).await;
        let connection = connection.map_err(Failure::into_retryable)?;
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
