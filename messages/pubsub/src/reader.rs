//! The task of a subscription: checks or creates it, and receives its messages from a stream of Google's
//! client.
//!
//! The client extends the deadline of each delivery, and sends the acknowledgements. It also reopens a broken
//! stream, without a report and without an end. So the task repeats its check of the subscription, which
//! reveals an outage as well as a changed setting.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use google_cloud_gax::error::rpc::Code;
use google_cloud_pubsub::subscriber::handler::Handler;
use google_cloud_pubsub::subscriber::{MessageStream, ShutdownToken};
use tokio::sync::watch;
use tokio::time::sleep;
use unanimo_messages::Delivery;
use unanimo_messages::broker::{
    DeliveryGuard, DeliverySender, Failure, Link, OutstandingDeliveries, prefetch_limit, unread_messages_lost,
};
use uuid::Uuid;

use crate::connection::Connection;
use crate::settings::{check_subscription, create_command, refuse_unread, safe_subscription};
use crate::{PubSubOptions, attributes};

/// Retry delay after a failure, and the shortest time between two checks.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Total size of the unacknowledged deliveries at which Pub/Sub stops sending, as [`OutstandingDeliveries`]
/// stops receiving.
const MAX_BYTES: i64 = 32 << 20;

/// The receipt of a delivery, for [`PubSubSubscriber`](crate::PubSubSubscriber). If it is dropped, Pub/Sub
/// redelivers the message.
#[derive(Debug)]
pub struct PubSubReceipt {
    handler: Handler,
    _guard: Option<DeliveryGuard<Uuid>>,
}

impl PubSubReceipt {
    pub(crate) fn acknowledge(self) {
        self.handler.ack();
    }
}

pub(crate) struct Reader {
    options: PubSubOptions,
    /// The topic as the service has named it.
    topic: String,
    subscription: String,
    link: Link<Connection>,
    /// A redelivery is tracked beside the earlier delivery, because only its own receipt can acknowledge it.
    outstanding: Arc<OutstandingDeliveries<Uuid>>,
    deliveries: DeliverySender<PubSubReceipt>,
    /// Ends the latest stream. None until the subscription has passed its first check.
    shutdown: watch::Sender<Option<ShutdownToken>>,
}

impl Reader {
    pub(crate) fn new(
        options: PubSubOptions,
        topic: &str,
        subscription: &str,
        deliveries: DeliverySender<PubSubReceipt>,
        shutdown: watch::Sender<Option<ShutdownToken>>,
    ) -> Self {
        Self {
            options,
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
            link: Link::default(),
            outstanding: Arc::default(),
            deliveries,
            shutdown,
        }
    }

    /// Runs until the subscriber is dropped.
    pub(crate) async fn run(self) {
        loop {
            let Err(failure) = self.follow().await;
            if self.deliveries.send(Err(failure.into())).await.is_err() {
                return;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Delivers messages until an error occurs. The client keeps extending the deadlines of earlier
    /// deliveries after that.
    async fn follow(&self) -> Result<Infallible, Failure> {
        let options = &self.options;
        let connection = self.link.session(Connection::open(options)).await?;
        let topic = options.full_name("topic", &self.topic)?;
        let name = options.full_name("subscription", &self.subscription)?;
        self.check(&connection, &name, &topic).await?;
        let stream = connection
            .subscriber
            .subscribe(&name)
            // By default the client stops extending a deadline after an hour. A message may wait longer for
            // the consumer's database.
            .set_max_lease(Duration::MAX)
            .set_max_lease_extension(options.redeliver_after)
            .set_max_outstanding_messages(prefetch_limit(options.prefetch) as i64)
            .set_max_outstanding_bytes(MAX_BYTES)
            .build();
        self.shutdown.send_replace(Some(stream.shutdown_token()));
        let keep_checking = async {
            loop {
                sleep(options.check_every.max(RETRY_AFTER)).await;
                if let Err(failure) = self.check(&connection, &name, &topic).await {
                    return failure;
                }
            }
        };
        Err(tokio::select! {
            failure = self.deliver(&connection, stream, &name) => failure,
            failure = keep_checking => failure,
        })
    }

    async fn deliver(&self, connection: &Connection, mut stream: MessageStream, name: &str) -> Failure {
        loop {
            self.outstanding.room(self.options.prefetch).await;
            let (received, handler) = match stream.next().await {
                Some(Ok(delivery)) => delivery,
                Some(Err(error)) => {
                    return connection
                        .failed(&error)
                        .failure("receive from", name, "subscriber");
                }
                None => return Failure::Unavailable(format!("Pub/Sub has ended the stream of {name}")),
            };
            let receipt = PubSubReceipt {
                handler,
                _guard: self.outstanding.add(Uuid::now_v7(), (), received.data.len()),
            };
            let message = attributes::decode(received, &self.topic);
            // An error means that the subscriber was dropped, which ends this task.
            let _ = self.deliveries.send(Ok(Delivery { message, receipt })).await;
        }
    }

    async fn check(&self, connection: &Connection, name: &str, topic: &str) -> Result<(), Failure> {
        let has_subscribed = self.shutdown.borrow().is_some();
        match connection.subscription(name).await {
            Ok(subscription) => check_subscription(connection, &subscription, topic).await,
            Err(error) if error.code != Some(Code::NotFound) => refuse_unread(&error, name),
            Err(_) if has_subscribed => {
                let lost = format!("the subscription {name} was deleted");
                Err(unread_messages_lost(
                    &self.topic,
                    &lost,
                    &create_command(name, topic),
                ))
            }
            Err(_) => self.create(connection, name, topic).await,
        }
    }

    /// Creates the subscription, unless it would miss messages. While a topic has no subscription, they wait
    /// in their outboxes.
    async fn create(&self, connection: &Connection, name: &str, topic: &str) -> Result<(), Failure> {
        let create = create_command(name, topic);
        let existing = connection.subscriptions_of(topic).await;
        let existing = existing.map_err(|error| error.failure("read the settings of", topic, "viewer"))?;
        // Another process of this service may have created the subscription in the meantime.
        if !self.options.skip_earlier_messages && existing.iter().any(|other| other != name) {
            return Err(Failure::Refused(format!(
                "there is no subscription {name}, and a new one would miss the messages that {topic} has had for its other subscriptions. \
                 To begin with the next message, set the option `skip_earlier_messages`, or run `{create}`"
            )));
        }
        match connection.create(safe_subscription(name, topic)).await {
            Ok(_) => {
                tracing::info!(subscription = name, topic, "Pub/Sub subscription created");
                Ok(())
            }
            Err(error) if error.code == Some(Code::AlreadyExists) => {
                match connection.subscription(name).await {
                    Ok(found) => check_subscription(connection, &found, topic).await,
                    Err(error) => refuse_unread(&error, name),
                }
            }
            Err(error) if error.code == Some(Code::PermissionDenied) => Err(Failure::Refused(format!(
                "there is no subscription {name}, and no permission to create it. Run `{create}`, or grant the role roles/pubsub.editor"
            ))),
            Err(error) => Err(error.failure("create", name, "editor")),
        }
    }
}
