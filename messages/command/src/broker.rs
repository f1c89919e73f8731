//! A broker, which is named by its URL.

use std::path::PathBuf;

use clap::Args;
use unanimo_messages::{BoxError, Message, PublishError, Publisher};
#[cfg(feature = "kafka")]
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher};
#[cfg(feature = "nats")]
use unanimo_messages_nats::{NatsOptions, NatsPublisher};
#[cfg(feature = "pubsub")]
use unanimo_messages_pubsub::{PubSubOptions, PubSubPublisher};
#[cfg(feature = "rabbitmq")]
use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqPublisher};
#[cfg(feature = "redis")]
use unanimo_messages_redis::{RedisOptions, RedisPublisher};
#[cfg(feature = "sqs")]
use unanimo_messages_sqs::{SqsOptions, SqsPublisher};
use unanimo_values::check_setting;

use crate::database::url;
#[cfg(feature = "kafka")]
use crate::kafka;
#[cfg(feature = "pubsub")]
use crate::pubsub;
#[cfg(feature = "sqs")]
use crate::sqs;

#[cfg(not(any(
    feature = "kafka",
    feature = "nats",
    feature = "pubsub",
    feature = "rabbitmq",
    feature = "redis",
    feature = "sqs"
)))]
compile_error!(
    "a relay needs a broker: enable one of the features kafka, nats, pubsub, rabbitmq, redis and sqs"
);

#[derive(Args)]
pub(crate) struct BrokerArguments {
    /// The broker, as scheme://USER@HOST:PORT. The schemes are tls and nats (NATS), amqps and amqp
    /// (RabbitMQ), rediss and redis, kafkas and kafka; the second of each pair is unencrypted. If the URL
    /// contains a password, put it in the environment variable UNANIMO_BROKER instead.
    ///
    /// Kafka's URL may name several brokers, HOST:PORT,HOST:PORT, and end in ?sasl.mechanism=PLAIN,
    /// SCRAM-SHA-256 or OAUTHBEARER. The URL for SQS is sqs://REGION, and the credentials come from the same
    /// sources as for AWS's own tools, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Profiles with
    /// SSO, aws login or credential_process are not supported.
    ///
    /// The URL for Google Pub/Sub is pubsub://REGION/PROJECT. It uses Application Default Credentials, or the
    /// emulator in PUBSUB_EMULATOR_HOST.
    #[arg(long, value_name = "URL")]
    broker: Option<String>,
    /// A file with the broker's password; for SQS it contains ACCESS_KEY_ID:SECRET_ACCESS_KEY. It is read for
    /// each connection.
    #[arg(long, value_name = "FILE")]
    broker_password_file: Option<PathBuf>,
    /// A shell command that prints a token for Kafka's OAUTHBEARER, or an OAuth server's answer with
    /// access_token and expires_in. It runs again before the token expires, and twice a minute for a bare
    /// token.
    #[arg(long, value_name = "COMMAND", conflicts_with = "broker_password_file")]
    broker_token_command: Option<String>,
    /// A folder with the trusted CAs in ca.crt, and the relay's own certificate in tls.crt and tls.key if the
    /// broker asks for one. For RabbitMQ, set cacertfile in the URL instead.
    #[arg(long, value_name = "FOLDER")]
    broker_certificates: Option<PathBuf>,
    /// Use a broker on another machine without TLS. Others on the network can then read the messages and the
    /// password.
    #[arg(long)]
    allow_plain_text: bool,
    /// RabbitMQ's exchange. Without it, a message goes to the queue with the name of its topic.
    #[arg(long, value_name = "NAME")]
    exchange: Option<String>,
    /// The JetStream domain of NATS's streams. It is needed to reach them through a leaf node.
    #[arg(long, value_name = "NAME")]
    domain: Option<String>,
}

/// A connection to one of the supported brokers.
pub(crate) enum Broker {
    #[cfg(feature = "kafka")]
    Kafka(KafkaPublisher),
    #[cfg(feature = "nats")]
    Nats(NatsPublisher),
    #[cfg(feature = "pubsub")]
    PubSub(PubSubPublisher),
    #[cfg(feature = "rabbitmq")]
    RabbitMq(RabbitMqPublisher),
    #[cfg(feature = "redis")]
    Redis(RedisPublisher),
    #[cfg(feature = "sqs")]
    Sqs(SqsPublisher),
}

impl BrokerArguments {
    /// Creates the publisher, which connects when it publishes its first message.
    pub(crate) async fn publisher(self) -> Result<Broker, BoxError> {
        let url = url(self.broker, "broker", "UNANIMO_BROKER")?;
        // Only the scheme, because a password may be PEM text.
        check_setting(url.split(':').next().unwrap_or_default())
            .map_err(|error| format!("cannot parse the broker's URL: {error}"))?;
        let (password_file, certificates) = (self.broker_password_file, self.broker_certificates);
        let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
        let feature = match scheme {
            "kafkas" | "kafka" => "kafka",
            "tls" | "nats" => "nats",
            "amqps" | "amqp" => "rabbitmq",
            "rediss" | "redis" => "redis",
            "pubsub" => "pubsub",
            "sqs" => "sqs",
            // The error does not quote the URL, which may contain a password.
            _ => {
                return Err(
                    "the broker's URL begins with none of tls://, nats://, amqps://, amqp://, rediss://, redis://, kafkas://, kafka://, \
                     pubsub://, sqs://"
                        .into(),
                );
            }
        };
        if feature != "kafka" && self.broker_token_command.is_some() {
            return Err("--broker-token-command requires a Kafka URL".into());
        }
        if feature == "rabbitmq" && certificates.is_some() {
            return Err("--broker-certificates is not for RabbitMQ: add cacertfile=FILE to its URL".into());
        }
        if feature != "rabbitmq" && self.exchange.is_some() {
            return Err("--exchange requires a RabbitMQ URL".into());
        }
        if feature != "nats" && self.domain.is_some() {
            return Err("--domain requires a NATS URL".into());
        }
        if feature == "sqs" && certificates.is_some() {
            return Err(
                "--broker-certificates is not for SQS, which uses the operating system's CA certificates"
                    .into(),
            );
        }
        if feature == "pubsub" && (password_file.is_some() || certificates.is_some()) {
            return Err("--broker-password-file and --broker-certificates are not for Pub/Sub: set GOOGLE_APPLICATION_CREDENTIALS".into());
        }
        let allow_plain_text = self.allow_plain_text;
        match feature {
            #[cfg(feature = "kafka")]
            "kafka" => Ok(Broker::Kafka(KafkaPublisher::new(KafkaOptions {
                certificates,
                allow_plain_text,
                ..kafka::options(&url, password_file, self.broker_token_command)?
            }))),
            #[cfg(feature = "nats")]
            "nats" => Ok(Broker::Nats(NatsPublisher::new(NatsOptions {
                password_file,
                certificates,
                allow_plain_text,
                domain: self.domain,
                ..NatsOptions::new(url)
            }))),
#[cfg(feature = "pubsub")]
"pubsub" => Ok(Broker::PubSub(PubSubPublisher::new(PubSubOptions { allow_plain_text, ..pubsub::options(&url)? }))),
            #[cfg(feature = "rabbitmq")]
            "rabbitmq" => Ok(Broker::RabbitMq(RabbitMqPublisher::new(RabbitMqOptions {
                password_file,
                exchange: self.exchange.unwrap_or_default(),
                allow_plain_text,
                ..RabbitMqOptions::new(url)
            })?)),
            #[cfg(feature = "redis")]
            "redis" => Ok(Broker::Redis(RedisPublisher::new(RedisOptions {
                password_file,
                certificates,
                allow_plain_text,
                ..RedisOptions::new(url)
            }))),
            #[cfg(feature = "sqs")]
            "sqs" => Ok(Broker::Sqs(SqsPublisher::new(SqsOptions {
                allow_plain_text,
                ..sqs::options(&url, password_file).await?
            }))),
            _ => Err(format!(
                "this program has no client for {scheme}: compile unanimo-messages-command with the feature `{feature}`"
            )
            .into()),
        }
    }
}

impl Publisher for Broker {
    fn check(&self) -> Result<(), String> {
        match self {
            #[cfg(feature = "kafka")]
            Self::Kafka(publisher) => publisher.check(),
            #[cfg(feature = "nats")]
            Self::Nats(publisher) => publisher.check(),
            #[cfg(feature = "pubsub")]
            Self::PubSub(publisher) => publisher.check(),
            #[cfg(feature = "rabbitmq")]
            Self::RabbitMq(publisher) => publisher.check(),
            #[cfg(feature = "redis")]
            Self::Redis(publisher) => publisher.check(),
            #[cfg(feature = "sqs")]
            Self::Sqs(publisher) => publisher.check(),
        }
    }

    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        match self {
            #[cfg(feature = "kafka")]
            Self::Kafka(publisher) => publisher.publish(message).await,
            #[cfg(feature = "nats")]
            Self::Nats(publisher) => publisher.publish(message).await,
            #[cfg(feature = "pubsub")]
            Self::PubSub(publisher) => publisher.publish(message).await,
            #[cfg(feature = "rabbitmq")]
            Self::RabbitMq(publisher) => publisher.publish(message).await,
            #[cfg(feature = "redis")]
            Self::Redis(publisher) => publisher.publish(message).await,
            #[cfg(feature = "sqs")]
            Self::Sqs(publisher) => publisher.publish(message).await,
        }
    }
}
