//! The state that a subscription shares with its reader.

use std::sync::Arc;

use async_nats::Subject;
use async_nats::datetime::DateTime;
use async_nats::jetstream::AckKind;
use tokio::sync::watch;
use unanimo_messages::broker::{DeliveryGuard, Failure, Link, OutstandingDeliveries};

use crate::NatsOptions;
use crate::session::Connection;

/// The sequence number of a message in its stream, and the time at which the server stored it. A recreated or
/// restored stream uses the numbers again, so only the time distinguishes a new message from a redelivery.
pub(crate) type Position = (u64, DateTime);

/// The receipt of a delivery, for [`NatsSubscriber`](crate::NatsSubscriber).
#[derive(Debug)]
pub struct NatsReceipt(pub(crate) DeliveryGuard<Position, LatestDelivery>);

/// The latest delivery of a message.
#[derive(Clone, Debug)]
pub(crate) struct LatestDelivery {
    /// The subject for acknowledgements of the delivery.
    pub(crate) acknowledge_at: Subject,
    /// The number of the lease under which the delivery arrived.
    pub(crate) epoch: u64,
}

/// A period in which this process is the only reader.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    pub(crate) epoch: u64,
    pub(crate) connection: Connection,
}

/// A subscription, with its connection and deliveries.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) options: NatsOptions,
    pub(crate) topic: String,
    pub(crate) name: String,
    /// The deliveries by their position in the stream.
    pub(crate) outstanding: Arc<OutstandingDeliveries<Position, LatestDelivery>>,
    /// The current lease. None while this process is not the active reader.
    pub(crate) lease: watch::Sender<Option<Lease>>,
    link: Link<Connection>,
}

impl Source {
    pub(crate) fn new(options: NatsOptions, topic: &str, name: &str) -> Self {
        Self {
            options,
            topic: topic.to_owned(),
            name: name.to_owned(),
            outstanding: Arc::default(),
            lease: watch::Sender::new(None),
            link: Link::default(),
        }
    }

    pub(crate) async fn connection(&self) -> Result<Connection, Failure> {
        self.link.session(Connection::open(&self.options)).await
    }

    /// Sends an acknowledgement of this kind for each delivery of the current lease, and flushes them.
    ///
    /// Deliveries of earlier leases are not acknowledged, and the call returns an error. This protects the
    /// order: a new reader compares the server's number of unacknowledged messages with the number that it
    /// has received. If a former reader acknowledged some messages, the numbers could be equal while others
    /// are still missing, and the new reader would deliver later messages before them.
    pub(crate) async fn acknowledge(
        &self,
        deliveries: Vec<LatestDelivery>,
        kind: AckKind,
    ) -> Result<(), Failure> {
        let lease = self.lease.borrow().clone();
        let epoch = lease.as_ref().map(|lease| lease.epoch);
        let count = deliveries.len();
        let current = deliveries
            .into_iter()
            .filter(|delivery| Some(delivery.epoch) == epoch);
        let subjects: Vec<Subject> = current.map(|delivery| delivery.acknowledge_at).collect();
        let is_complete = subjects.len() == count;
        if let Some(lease) = lease {
            lease.connection.acknowledge(subjects, kind).await?;
        }
        if is_complete {
            return Ok(());
        }
        let reason = "this process is no longer the reader of the subscription; NATS redelivers the message";
        Err(Failure::Unavailable(reason.to_owned()))
    }
}
