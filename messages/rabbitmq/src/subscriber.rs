//! Consumes a queue.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _};
use lapin::options::{BasicAckOptions, BasicConsumeOptions, BasicQosOptions, QueueDeclareOptions};
use lapin::protocol::{AMQPErrorKind, AMQPSoftError};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{Channel, Consumer};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use unanimo_messages::broker::Failure;
use unanimo_messages::{Delivery, SubscribeError, Subscriber};

use crate::connection::Connection;
use crate::failure;
use crate::options::RabbitMqOptions;
use crate::properties::{self, to_short_string};
use crate::queue;
use crate::target::{Target, UrlError};

/// Interval at which a waiting subscription checks its connection, because the client may not report a
/// connection that is lost while the subscription begins.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a delivery may stay unacknowledged, in milliseconds: 49 days, which every timer of Erlang
/// can hold. At this timeout RabbitMQ 4.3 requeues only the overdue message and activates the next consumer,
/// which then overtakes the other unacknowledged ones. Earlier versions ignore the argument, and requeue all
/// messages at their own timeout.
const CONSUMER_TIMEOUT: u32 = u32::MAX;

/// Consumes a queue, which it declares or checks at each connection. Of several subscribers one receives, and
/// the others stand by.
pub struct RabbitMqSubscriber {
    target: Arc<Target>,
    queue: String,
    prefetch: u16,
    /// The connection attempt. It is a task, so that it continues if `receive` is cancelled.
    opening: JoinSet<Result<Subscription, Failure>>,
    subscription: Option<Subscription>,
}

/// The receipt of a delivery. It is valid only for the channel of the delivery, because a later channel may
/// use the same delivery tag for another message.
///
/// If it is dropped, the message counts against `prefetch` until the subscription ends, and is redelivered
/// only then.
#[derive(Debug)]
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
        let declaring = queue::declare(&connection, queue, target.is_cluster());
        let exclusive = target.with_timeout(declaring).await??.is_shared;
        let channel = target.with_timeout(connection.channel()).await??;
        if exclusive {
            stand_by(target, &channel, &name).await?;
        }
        let mut arguments = FieldTable::default();
        arguments.insert(
            "x-consumer-timeout".into(),
            AMQPValue::LongLongInt(CONSUMER_TIMEOUT.into()),
        );
        let consuming = consume(&channel, name.clone(), prefetch, exclusive, arguments);
        let mut consumer = target.with_timeout(consuming).await?;
        // RabbitMQ 4.3 has no timeout for a classic queue, and rejects the argument there. The type of an
        // unchecked queue is unknown.
        let reply = consumer.as_ref().err().and_then(failure::reply);
        if matches!(
            reply,
            Some((AMQPErrorKind::Soft(AMQPSoftError::PRECONDITIONFAILED), _))
        ) {
            let channel = target.with_timeout(connection.channel()).await??;
            let consuming = consume(&channel, name, prefetch, exclusive, FieldTable::default());
            consumer = target.with_timeout(consuming).await?;
        }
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

async fn consume(
    channel: &Channel,
    queue: ShortString,
    prefetch: u16,
    exclusive: bool,
    arguments: FieldTable,
) -> lapin::Result<Consumer> {
    channel.basic_qos(prefetch, BasicQosOptions::default()).await?;
    let options = BasicConsumeOptions {
        exclusive,
        ..BasicConsumeOptions::default()
    };
    channel.basic_consume(queue, "".into(), options, arguments).await
}

/// Waits until the queue has no consumer, because the server refuses an exclusive one until then.
async fn stand_by(target: &Target, channel: &Channel, queue: &ShortString) -> Result<(), Failure> {
    let mut is_logged = false;
    loop {
        let passive = QueueDeclareOptions::default().passive();
        let asking = channel.queue_declare(queue.clone(), passive, FieldTable::default());
        let state = target.with_timeout(asking).await?;
        let state = state.map_err(|error| failure::consume_failure(&error, queue.as_str()))?;
        if state.consumer_count() == 0 {
            return Ok(());
        }
        if !std::mem::replace(&mut is_logged, true) {
            tracing::info!(
                queue = queue.as_str(),
                "standing by while the queue has another consumer"
            );
        }
        sleep(CHECK_INTERVAL).await;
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
