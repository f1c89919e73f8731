//! The state that a subscription shares with its reader.

use std::sync::Arc;

use unanimo_messages::broker::{DeliveryGuard, Failure, Link, OutstandingDeliveries, Room};
use uuid::Uuid;

use crate::RedisOptions;
use crate::scripts::Consumer;
use crate::session::{Connection, failure};

/// The receipt of a delivery, for [`RedisSubscriber`](crate::RedisSubscriber).
#[derive(Debug)]
pub struct RedisReceipt(pub(crate) DeliveryGuard<String>);

/// A subscription, with its connection and deliveries.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) options: RedisOptions,
    pub(crate) topic: String,
    pub(crate) name: String,
    /// The name of this process's consumer in the group.
    process: String,
    /// The deliveries by their ids.
    pub(crate) outstanding: Arc<OutstandingDeliveries<String>>,
    link: Link<Connection>,
}

impl Source {
    pub(crate) fn new(options: RedisOptions, topic: &str, name: &str) -> Self {
        Self {
            options,
            topic: topic.to_owned(),
            name: name.to_owned(),
            process: Uuid::now_v7().to_string(),
            outstanding: Arc::default(),
            link: Link::default(),
        }
    }

    /// A connection for commands that do not block.
    pub(crate) async fn connection(&self) -> Result<Connection, Failure> {
        self.link.session(Connection::open(&self.options)).await
    }

    /// Waits until the prefetch limit allows another delivery.
    pub(crate) async fn room(&self) -> Room {
        self.outstanding.room(self.options.prefetch).await
    }

    pub(crate) async fn acknowledge(&self, ids: &[String]) -> Result<(), Failure> {
        let connection = self.connection().await?;
        let mut command = redis::cmd("XACK");
        command.arg(&self.topic).arg(&self.name).arg(ids);
        let done = connection.run(&command).await;
        done.map(drop).map_err(|error| failure(&error, &self.topic))
    }

    pub(crate) fn consumer(&self) -> Consumer<'_> {
        Consumer {
            stream: &self.topic,
            group: &self.name,
            name: &self.process,
        }
    }
}
