//! Publishes messages to topics.

use std::time::Duration;

use google_cloud_gax::error::rpc::Code;
use tokio::time::Instant;
use unanimo_messages::broker::{Failure, Link, Session, TopicLinks, refuse_setting};
use unanimo_messages::{Message, PublishError, Publisher};

use crate::connection::Connection;
use crate::{PubSubOptions, attributes, settings};

/// The endpoint that sends each request to the nearest region.
const GLOBAL_HOST: &str = "pubsub.googleapis.com";

/// Publishes each message to the Pub/Sub topic with the name of its topic, with its key as the ordering key.
#[derive(Debug)]
pub struct PubSubPublisher {
    options: PubSubOptions,
    link: Link<Connection>,
    /// The latest check of each topic, by its full name.
    checks: TopicLinks<TopicCheck>,
}

/// A connection on which a topic has passed its check.
#[derive(Clone, Debug)]
struct TopicCheck {
    connection: Connection,
    passed_at: Instant,
    lifetime: Duration,
}

impl Session for TopicCheck {
    fn is_open(&self) -> bool {
        self.connection.is_open() && self.passed_at.elapsed() < self.lifetime
    }
}

impl PubSubPublisher {
    /// A publisher that connects when it publishes its first message.
    pub fn new(options: PubSubOptions) -> Self {
        Self {
            options,
            link: Link::default(),
            checks: TopicLinks::default(),
        }
    }

    fn check_options(&self) -> Result<(), Failure> {
        let endpoint = self.options.checked_endpoint()?;
        if !endpoint
            .host()
            .is_some_and(|host| host.eq_ignore_ascii_case(GLOBAL_HOST))
        {
            return Ok(());
        }
        let problem = "the global endpoint of Pub/Sub may send the messages of a key to several regions, which reorders them. Use \
                       https://REGION-pubsub.googleapis.com";
        refuse_setting("global_endpoint", problem)
    }

    async fn connection(&self, topic: &str) -> Result<Connection, Failure> {
        // Boxed, because the future is large, and most messages do not need it.
        let check = async { Box::pin(self.check_topic(topic)).await };
        Ok(self.checks.session(topic, check).await?.connection)
    }

    async fn check_topic(&self, topic: &str) -> Result<TopicCheck, Failure> {
        self.check_options()?;
        let connection = self.link.session(Connection::open(&self.options)).await?;
        settings::check_topic(&connection, topic).await?;
        Ok(TopicCheck {
            connection,
            passed_at: Instant::now(),
            lifetime: self.options.check_every,
        })
    }
}

impl Publisher for PubSubPublisher {
    fn check(&self) -> Result<(), String> {
        self.check_options().map_err(|failure| failure.to_string())
    }

    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        let topic = self.options.full_name("topic", &message.topic)?;
        let connection = self.connection(&topic).await.map_err(Failure::into_retryable)?;
        let published = connection.publish(&topic, attributes::encode(message)).await;
        published.map_err(|error| match error.code {
            Some(Code::InvalidArgument) => PublishError::Refused {
                reason: format!(
                    "Pub/Sub rejected the message: {}. Send a smaller message, with at most 100 headers of 1024 bytes each, that fits the \
                     topic's schema",
                    error.reason
                ),
            },
            // All other errors concern the whole topic, not this message.
            _ => error.failure("publish to", &topic, "publisher").into_retryable(),
        })
    }
}
