//! Publishes messages, and waits for their confirms.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt as _;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::types::ShortString;
use lapin::{BasicProperties, Channel, Confirmation};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use unanimo_messages::broker::{Failure, Link, Session, TopicLinks};
use unanimo_messages::{Message, PublishError, Publisher};

use crate::connection::Connection;
use crate::failure::{self, missing_queue};
use crate::options::RabbitMqOptions;
use crate::properties::{self, to_short_string};
use crate::queue;
use crate::target::{Target, UrlError};

/// Maximum messages in flight, each on its own channel. Further ones wait.
const CHANNELS: u16 = 256;

/// Interval at which a waiting `publish` checks whether the server has blocked the connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Wait before the first message to a new queue. With Mnesia the server keeps a declaration in a buffer for
/// two seconds, and if it is killed in that time, it loses the queue with its confirmed messages.
const DECLARATION_DELAY: Duration = Duration::from_secs(3);

/// Publishes to an exchange. With the default exchange it declares or checks the queue of each topic first.
/// One connection carries up to 256 messages at a time.
pub struct RabbitMqPublisher {
    target: Target,
    exchange: String,
    confirm_timeout: Duration,
    link: Link<ChannelPool>,
}

/// A connection and its idle channels.
///
/// If a message is unroutable, the server sends it back (`basic.return`), and then confirms it like any
/// other. The return does not identify its publish, so each channel has only one message in flight. An error
/// that closes a channel also affects only that message.
#[derive(Clone)]
struct ChannelPool {
    connection: Arc<Connection>,
    idle: Arc<Mutex<Vec<Channel>>>,
    permits: Arc<Semaphore>,
    /// The check of each topic's queue, which concurrent publishes share. It is valid for this connection.
    checks: Arc<TopicLinks<SafeQueue>>,
}

/// The result of a successful check.
#[derive(Clone)]
struct SafeQueue;

impl Session for SafeQueue {
    fn is_open(&self) -> bool {
        true
    }
}

impl Session for ChannelPool {
    fn is_open(&self) -> bool {
        self.connection.is_usable()
    }
}

impl RabbitMqPublisher {
    /// A publisher that connects when it is first used.
    ///
    /// # Errors
    ///
    /// The URL cannot be used.
    pub fn new(options: RabbitMqOptions) -> Result<Self, UrlError> {
        Ok(Self {
            target: Target::new(&options)?,
            exchange: options.exchange,
            confirm_timeout: options.confirm_timeout,
            link: Link::default(),
        })
    }

    /// Interprets the server's confirm. Returns an error if no queue has stored the message.
    fn check_confirmation(&self, confirmation: &Confirmation, topic: &str) -> Result<(), PublishError> {
        let exchange = &self.exchange;
        let reason = match confirmation {
            Confirmation::Ack(None) => return Ok(()),
            Confirmation::Ack(Some(_)) | Confirmation::Nack(Some(_)) if exchange.is_empty() => {
                missing_queue(topic)
            }
            Confirmation::Ack(Some(_)) | Confirmation::Nack(Some(_)) => {
                format!("the exchange {exchange} has no queue for {topic}: bind one")
            }
            Confirmation::Nack(None) | Confirmation::NotRequested => format!(
                "the queue for {topic} rejects messages: it is full (max-length with overflow=reject-publish) or has failed. \
                 Consume its messages, or raise its limit"
            ),
        };
        // These errors concern the whole topic, not this message.
        Err(PublishError::Unavailable { reason })
    }
}

impl Publisher for RabbitMqPublisher {
    fn check(&self) -> Result<(), String> {
        to_short_string("exchange", &self.exchange)
            .map_err(|failure| format!("RabbitMQ cannot be used: {failure}"))?;
        self.target.check()
    }

    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        let connecting = self.target.connect().map_ok(ChannelPool::new);
        let pool = self
            .link
            .session(connecting)
            .await
            .map_err(Failure::into_retryable)?;
        let frame_max = pool.connection.configuration().frame_max();
        let properties = properties::write(message, usize::try_from(frame_max).unwrap_or(usize::MAX))?;
        let exchange = to_short_string("exchange", &self.exchange)?;
        let topic = to_short_string("topic", &message.topic)?;
        let mut sending = pin!(async {
            // AMQP does not show the queues behind another exchange, so only their subscribers check them.
            if self.exchange.is_empty() {
                let checked = pool.check_queue(&message.topic, self.target.is_cluster()).await;
                checked.map_err(Failure::into_retryable)?;
            }
            let confirmation = pool.send(exchange, topic, properties, &message.payload).await?;
            if matches!(
                confirmation,
                Confirmation::Ack(Some(_)) | Confirmation::Nack(Some(_))
            ) {
                // The queue is gone, and its successor needs a check of its own.
                pool.checks.forget(&message.topic);
            }
            self.check_confirmation(&confirmation, &message.topic)
        });
        let started = Instant::now();
        loop {
            if pool.connection.status().blocked() {
                return Err(Failure::Unavailable(
                    "RabbitMQ blocks publishers, because its memory or its disk is nearly full: see rabbitmq-diagnostics alarms".to_owned(),
                )
                .into());
            }
            match timeout(CHECK_INTERVAL, &mut sending).await {
                Ok(sent) => return sent,
                Err(_) if started.elapsed() < self.confirm_timeout => {}
                Err(_) => {
                    let within = self.confirm_timeout;
                    return Err(Failure::Unavailable(format!(
                        "publish to RabbitMQ timed out after {within:?}: see the server's log"
                    ))
                    .into());
                }
            }
        }
    }
}

impl ChannelPool {
    fn new(connection: Connection) -> Self {
        // Zero stands for no limit.
        let channels = match connection.configuration().channel_max() {
            0 => CHANNELS,
            most => most.min(CHANNELS),
        };
        Self {
            connection: Arc::new(connection),
            idle: Arc::default(),
            permits: Arc::new(Semaphore::new(channels.into())),
            checks: Arc::default(),
        }
    }

    /// Declares or checks a queue, unless it has passed on this connection.
    async fn check_queue(&self, name: &str, is_cluster: bool) -> Result<SafeQueue, Failure> {
        let checking = async {
            let permit = self.permits.acquire().await;
            // Boxed, so that this rare step does not enlarge the future of every publish.
            let queue = Box::pin(queue::declare(&self.connection, name, is_cluster)).await?;
            drop(permit);
            if queue.is_new {
                sleep(DECLARATION_DELAY).await;
            }
            Ok(SafeQueue)
        };
        self.checks.session(name, checking).await
    }

    /// Sends a message, and waits for its confirm. Dropping the future closes the channel.
    async fn send(
        &self,
        exchange: ShortString,
        topic: ShortString,
        properties: BasicProperties,
        payload: &[u8],
    ) -> Result<Confirmation, Failure> {
        let _permit = self.permits.acquire().await;
        let idle = self.idle().pop();
        let channel = match idle {
            Some(channel) => channel,
            None => self.open_channel().await?,
        };
        let options = BasicPublishOptions {
            mandatory: true,
            immediate: false,
        };
        let publish = channel.basic_publish(exchange, topic, options, payload, properties);
        let confirmed = async { publish.await?.await }.await;
        let confirmation = confirmed.map_err(|error| failure::publish_failure(&error))?;
        self.idle().push(channel);
        Ok(confirmation)
    }

    async fn open_channel(&self) -> Result<Channel, Failure> {
        let channel = self.connection.channel().await?;
        let selected = channel.confirm_select(ConfirmSelectOptions::default()).await;
        selected.map_err(|error| self.connection.give_up(&error))?;
        Ok(channel)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Channel>> {
        self.idle.lock()
    }
}
