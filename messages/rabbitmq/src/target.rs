//! The address of the server, and the connection settings.

use std::path::PathBuf;
use std::time::Duration;

use futures::future::BoxFuture;
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{AsyncTcpStream, ConnectionProperties};
use percent_encoding::percent_decode_str;
use thiserror::Error;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use unanimo_messages::broker::{Failure, connect, is_local, password, plain_text_refusal};

use crate::connection::Connection;
use crate::options::RabbitMqOptions;
use crate::{failure, sockets, tls};

/// Default timeouts, unless the URL has its own.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const HEARTBEAT_SECONDS: u16 = 20;

/// The URL parameter for the file of trusted CA certificates, named as in RabbitMQ's own URLs.
const ROOT_FILE: &str = "cacertfile";

/// The settings of the URL that the client supports.
const SETTINGS: [&str; 5] = [
    "auth_mechanism",
    "channel_max",
    "connection_timeout",
    "frame_max",
    "heartbeat",
];

/// A URL that cannot be used.
#[derive(Debug, Error)]
pub enum UrlError {
    /// The URL is malformed.
    #[error(
        "cannot parse the RabbitMQ URL ({reason}). Use amqps://user:password@host:5671/virtual-host, with %3F for a \
         question mark in the password"
    )]
    Malformed {
        /// The reason that the URL is malformed.
        reason: String,
    },
    /// The URL has an unknown setting. The text does not quote it, because it may be part of a password with a question mark.
    #[error(
        "the RabbitMQ URL has an unknown setting after its question mark. The known ones are {ROOT_FILE}, {}",
        SETTINGS.join(", ")
    )]
    Setting,
    /// The URL names another machine without TLS, and `allow_plain_text` is not set.
    #[error("{}", plain_text_refusal("RabbitMQ", "an amqps:// URL"))]
    PlainText,
}

/// The server, and the settings of each connection.
pub(crate) struct Target {
    uri: AMQPUri,
    root_file: Option<PathBuf>,
    password_file: Option<PathBuf>,
}

impl Target {
    pub(crate) fn new(options: &RabbitMqOptions) -> Result<Self, UrlError> {
        let uri = options.url.parse::<AMQPUri>();
        let mut uri = uri.map_err(|reason| UrlError::Malformed { reason })?;
        uri.query.heartbeat.get_or_insert(HEARTBEAT_SECONDS);
        let mut root_file = None;
        let (_, settings) = options.url.split_once('?').unwrap_or_default();
        for setting in settings.split('&').filter(|setting| !setting.is_empty()) {
            let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
            if name == ROOT_FILE {
                let file = percent_decode_str(value).decode_utf8_lossy();
                root_file = Some(PathBuf::from(&*file));
            } else if !SETTINGS.contains(&name) {
                return Err(UrlError::Setting);
            }
        }
        if uri.scheme == AMQPScheme::AMQP && !options.allow_plain_text && !is_local(&uri.authority.host) {
            return Err(UrlError::PlainText);
        }
        Ok(Self {
            uri,
            root_file,
            password_file: options.password_file.clone(),
        })
    }

    /// Boxed, so that the client's generic IO loop is compiled here, and not again in each program that connects.
    pub(crate) fn connect(&self) -> BoxFuture<'_, Result<Connection, Failure>> {
        Box::pin(async { self.with_timeout(self.open()).await? })
    }

    /// Runs a step of the connection setup with a timeout.
    pub(crate) async fn with_timeout<T>(&self, step: impl Future<Output = T>) -> Result<T, Failure> {
        let within = self.uri.query.connection_timeout().unwrap_or(CONNECT_TIMEOUT);
        timeout(within, step).await.map_err(|_| {
            let address = self.address();
            Failure::Unavailable(format!(
                "RabbitMQ connection attempt timed out after {within:?}: check the address {address}, and that the server is running"
            ))
        })
    }

    async fn open(&self) -> Result<Connection, Failure> {
        let mut uri = self.uri.clone();
        if let Some(password) = password(self.password_file.as_deref()).await? {
            uri.authority.userinfo.password = password;
        }
        let tls = match uri.scheme {
            AMQPScheme::AMQP => None,
            AMQPScheme::AMQPS => {
                let config = tls::client_config(self.root_file.as_deref());
                Some(config.map_err(Failure::Unavailable)?)
            }
        };
        let abort = CancellationToken::new();
        let aborted = abort.clone();
        let connected = lapin::Connection::connector(
            uri,
            sockets::runtime(),
            async move |uri: AMQPUri, _| {
                let socket = connect(&uri.authority.host, uri.authority.port, tls.clone()).await?;
                Ok(AsyncTcpStream::Plain(sockets::abortable(socket, aborted.clone())))
            },
            ConnectionProperties::default().with_connection_name("unanimo".into()),
        );
        let connection = connected.await.map_err(|error| {
            failure::connect_failure(&error, &self.address(), &self.uri.authority.userinfo.username)
        })?;
        Ok(Connection::new(connection, abort))
    }

    fn address(&self) -> String {
        format!("{}:{}", self.uri.authority.host, self.uri.authority.port)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn target(url: &str) -> Result<Target, UrlError> {
        Target::new(&RabbitMqOptions::new(url))
    }

    #[test]
    fn plain_text_beyond_loopback_has_to_be_allowed() {
        for local in ["amqp://localhost", "amqp://127.0.0.1", "amqp://[::1]:5672"] {
            assert!(target(local).is_ok(), "{local}");
        }
        let mut remote = RabbitMqOptions::new("amqp://127.1");
        let refused = Target::new(&remote).err().unwrap().to_string();
        assert!(
            refused.contains("amqps://") && refused.contains("allow_plain_text"),
            "{refused}"
        );
        remote.allow_plain_text = true;
        assert!(Target::new(&remote).is_ok());
    }

    #[test]
    fn a_url_has_the_settings_of_rabbitmq() {
        let target =
            target("amqps://ann:a%3Fb@broker.example/shop?heartbeat=5&cacertfile=/a%20b.pem").unwrap();
        assert_eq!(target.root_file, Some("/a b.pem".into()));
        assert_eq!(target.uri.query.heartbeat, Some(5));
        assert_eq!(target.uri.authority.userinfo.password, "a?b");
        assert_eq!(target.address(), "broker.example:5671");
    }

    #[test]
    fn the_settings_begin_at_the_first_question_mark() {
        let with_file = target("amqps://broker.example?cacertfile=/a?b.pem").unwrap();
        assert_eq!(with_file.root_file, Some("/a?b.pem".into()));
        let unknown = target("amqps://broker.example?verify=verify_none?heartbeat=5");
        assert!(matches!(unknown, Err(UrlError::Setting)));
    }

    #[test]
    fn a_bad_url_is_refused_without_its_password() {
        for (url, expected) in [
            (
                "amqps://ann:secret@broker.example?verify=verify_none",
                "cacertfile",
            ),
            ("amqps://ann:a?secret@broker.example", "question mark"),
            ("http://ann:secret@broker.example", "http"),
            ("amqps://ann:secret@broker.example:port", "port"),
            ("ann:secret@broker.example", "amqps://"),
        ] {
            let error = target(url).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }
}
