//! Consumes a queue.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _};
use lapin::Consumer;
use lapin::options::{BasicAckOptions, BasicConsumeOptions, BasicQosOptions};
use lapin::types::FieldTable;
use tokio::task::JoinSet;
use tokio::time::timeout;
use unanimo_messages::broker::Failure;
use unanimo_messages::{Delivery, SubscribeError, Subscriber};

use crate::connection::Connection;
use crate::failure;
use crate::options::RabbitMqOptions;
use crate::properties::{self, to_short_string};
use crate::target::{Target, UrlError};

/// Interval at which a waiting subscription checks its connection, because the client may not report a connection that is lost while the
/// subscription begins.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Consumes a queue. Without `x-single-active-consumer` several subscribers share its messages, and may process messages of one key out
/// of order. RabbitMQ 4 drops a message of a quorum queue after 20 unacknowledged deliveries, unless `x-delivery-limit` is -1.
pub struct RabbitMqSubscriber {
    target: Arc<Target>,
    queue: String,
    prefetch: u16,
    /// The connection attempt. It is a task, so that it continues if `receive` is cancelled.
    opening: JoinSet<Result<Subscription, Failure>>,
    subscription: Option<Subscription>,
}

/// The receipt of a delivery. It is valid only for the channel of the delivery, because a later channel may use the same delivery tag for
/// another message.
///
/// If it is dropped, the message counts against `prefetch` until the subscription ends, and is redelivered only then.
pub struct RabbitMqReceipt(lapin::Acker);

impl RabbitMqReceipt {
    /// Acknowledges the delivery. False if its connection was lost.
    async fn acknowledge(self) -> lapin::Result<bool> {
        self.0.ack(BasicAckOptions::default()).await
    }
}

struct Subscription {
    consumer: Consumer,
    /// Dropping it ends the subscription.
    connection: Connection,
}

impl RabbitMqSubscriber {
    /// A subscription that connects when it is first used.
    ///
    /// # Errors
    ///
    /// The URL cannot be used.
    pub fn new(options: RabbitMqOptions, queue: impl Into<String>) -> Result<Self, UrlError> {
        Ok(Self {
            target: Arc::new(Target::new(&options)?),
            opening: JoinSet::new(),
            queue: queue.into(),
            // To the server, zero means no limit.
            prefetch: options.prefetch.max(1),
            subscription: None,
        })
    }

    /// Cancel-safe.
    async fn open(&mut self) -> Result<Subscription, Failure> {
        loop {
            match self.opening.join_next().await {
                Some(opened) => return opened.map_err(|error| Failure::Unavailable(error.to_string()))?,
                None => {
                    let (target, queue, prefetch) =
                        (Arc::clone(&self.target), self.queue.clone(), self.prefetch);
                    self.opening
                        .spawn(async move { Subscription::open(&target, &queue, prefetch).await });
                }
            }
        }
    }
}

impl Subscription {
    async fn open(target: &Target, queue: &str, prefetch: u16) -> Result<Self, Failure> {
        let name = to_short_string("queue", queue)?;
        let mut connection = target.connect().await?;
        let consume = async {
            let channel = connection.create_channel().await?;
            channel.basic_qos(prefetch, BasicQosOptions::default()).await?;
            let (options, arguments) = (BasicConsumeOptions::default(), FieldTable::default());
            channel.basic_consume(name, "".into(), options, arguments).await
        };
        let consumer = target.with_timeout(consume).await?;
        let consumer = consumer.map_err(|error| failure::consume_failure(&error, queue))?;
        connection.keep(consumer.clone());
        Ok(Self { consumer, connection })
    }

    /// The next delivery. None if the subscription has ended.
    async fn next(&mut self) -> Option<lapin::Result<lapin::message::Delivery>> {
        loop {
            // Checked before the wait, because the caller may cancel each wait.
            if !self.connection.status().connected() {
                return self.consumer.next().now_or_never().flatten();
            }
            if let Ok(next) = timeout(CHECK_INTERVAL, self.consumer.next()).await {
                return next;
            }
        }
    }
}

impl Subscriber for RabbitMqSubscriber {
    type Receipt = RabbitMqReceipt;

    async fn receive(&mut self) -> Result<Delivery<Self::Receipt>, SubscribeError> {
        let subscription = match self.subscription.take() {
            Some(subscription) => subscription,
            None => self.open().await?,
        };
        // Stored before the wait, so that the subscription remains if this future is dropped.
        let subscription = self.subscription.insert(subscription);
        let failure = match subscription.next().await {
            Some(Ok(delivery)) => {
                let receipt = RabbitMqReceipt(delivery.acker.clone());
                let message = properties::read(delivery);
                return Ok(Delivery { message, receipt });
            }
            Some(Err(error)) => failure::consume_failure(&error, &self.queue),
            None => Failure::Unavailable(format!(
                "RabbitMQ has ended the subscription to {}: its node has stopped, or the queue was deleted",
                self.queue
            )),
        };
        self.subscription = None;
        Err(failure.into())
    }

    async fn acknowledge(&mut self, receipts: Vec<Self::Receipt>) -> Result<(), SubscribeError> {
        let acknowledged = join_all(receipts.into_iter().map(RabbitMqReceipt::acknowledge)).await;
        let failure = acknowledged
            .into_iter()
            .find_map(|acknowledged| match acknowledged {
                Ok(true) => None,
                Ok(false) => Some(Failure::Unavailable(
                    "the connection of this delivery was lost; RabbitMQ redelivers the message".to_owned(),
                )),
                Err(error) => Some(failure::consume_failure(&error, &self.queue)),
            });
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    }

    async fn close(self) {
        if let Some(subscription) = self.subscription {
            subscription.connection.close().await;
        }
    }
}
