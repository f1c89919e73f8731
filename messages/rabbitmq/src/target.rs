//! The addresses of the server, and the connection settings.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{AsyncTcpStream, ConnectionProperties};
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use thiserror::Error;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use unanimo_messages::broker::{
    Failure, URL_ESCAPES, connect, file_roots, has_late_at_sign, identify, is_local, password,
    plain_text_refusal, system_roots, trust,
};

use crate::connection::Connection;
use crate::failure;
use crate::options::RabbitMqOptions;
use crate::sockets::{self, Greeting};

/// Default timeouts, unless the URL has its own.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const HEARTBEAT_SECONDS: u16 = 20;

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
        "cannot parse the RabbitMQ URL ({reason}). Use amqps://user:password@host:5671/virtual-host, and \
         settings after a question mark; {URL_ESCAPES}"
    )]
    Malformed {
        /// The reason that the URL is malformed.
        reason: String,
    },
    /// The URL has an unknown setting. The text does not quote it, because it may be part of a password with
    /// a question mark.
    #[error(
        "the RabbitMQ URL has an unknown setting after its question mark. The known ones are cacertfile, certfile, keyfile, {}",
        SETTINGS.join(", ")
    )]
    Setting,
    /// The URL names another machine without TLS, and `allow_plain_text` is not set.
    #[error("{}", plain_text_refusal("RabbitMQ", "an amqps:// URL"))]
    PlainText,
}

/// The nodes of the server, and the settings of each connection.
pub(crate) struct Target {
    /// At least one. They differ only in host and port.
    nodes: Vec<AMQPUri>,
    /// The node that is tried first: the one after that of the last connection, which may accept connections
    /// and still be of no use.
    next: AtomicUsize,
    tls: TlsFiles,
    password_file: Option<PathBuf>,
}

impl Target {
    pub(crate) fn new(options: &RabbitMqOptions) -> Result<Self, UrlError> {
        let nodes = parse_nodes(&options.url).map_err(|reason| UrlError::Malformed { reason })?;
        let mut tls = TlsFiles::default();
        let (_, settings) = options.url.split_once('?').unwrap_or_default();
        for setting in settings.split('&').filter(|setting| !setting.is_empty()) {
            let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
            // The names are those of RabbitMQ's own URLs.
            let file = match name {
                "cacertfile" => &mut tls.roots,
                "certfile" => &mut tls.certificate,
                "keyfile" => &mut tls.key,
                _ if SETTINGS.contains(&name) => continue,
                _ => return Err(UrlError::Setting),
            };
            *file = Some(PathBuf::from(&*percent_decode_str(value).decode_utf8_lossy()));
        }
        let is_exposed = |node: &AMQPUri| node.scheme == AMQPScheme::AMQP && !is_local(&node.authority.host);
        if !options.allow_plain_text && nodes.iter().any(is_exposed) {
            return Err(UrlError::PlainText);
        }
        Ok(Self {
            nodes,
            next: AtomicUsize::new(0),
            tls,
            password_file: options.password_file.clone(),
        })
    }

    /// Checks the files that the URL names, without connecting.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self.nodes.iter().any(|node| node.scheme == AMQPScheme::AMQPS) {
            true => self.tls.client_config().map(drop),
            false => Ok(()),
        }
    }

    /// Whether the URL names several nodes.
    pub(crate) fn is_cluster(&self) -> bool {
        self.nodes.len() > 1
    }

    /// Connects to the first node that accepts. Boxed, so that the client's generic IO loop is compiled here,
    /// and not again in each program that connects.
    pub(crate) fn connect(&self) -> BoxFuture<'_, Result<Connection, Failure>> {
        Box::pin(async {
            let (first, count) = (self.next.load(Ordering::Relaxed), self.nodes.len());
            let mut failures = Vec::new();
            for index in (first..first + count).map(|index| index % count) {
                let node = &self.nodes[index];
                match with_timeout(node, self.open(node)).await {
                    Ok(Ok(connection)) => {
                        self.next.store(index + 1, Ordering::Relaxed);
                        return Ok(connection);
                    }
                    Ok(Err(failure)) | Err(failure) => failures.push(failure),
                }
            }
            let reasons: Vec<String> = failures.iter().map(Failure::to_string).collect();
            match failures
                .iter()
                .all(|failure| matches!(failure, Failure::Refused(_)))
            {
                true => Err(Failure::Refused(reasons.join("; "))),
                false => Err(Failure::Unavailable(reasons.join("; "))),
            }
        })
    }

    /// Runs a further step of the last connection's setup with a timeout.
    pub(crate) async fn with_timeout<T>(&self, step: impl Future<Output = T>) -> Result<T, Failure> {
        with_timeout(
            &self.nodes[self.next.load(Ordering::Relaxed).saturating_sub(1)],
            step,
        )
        .await
    }

    async fn open(&self, node: &AMQPUri) -> Result<Connection, Failure> {
        let mut uri = node.clone();
        if let Some(password) = password(self.password_file.as_deref()).await? {
            uri.authority.userinfo.password = password;
        }
        let tls = match uri.scheme {
            AMQPScheme::AMQP => None,
            AMQPScheme::AMQPS => Some(self.tls.client_config().map_err(Failure::Unavailable)?),
        };
        let (abort, greeting) = (CancellationToken::new(), Greeting::default());
        let (aborted, recorded) = (abort.clone(), greeting.clone());
        let connected = lapin::Connection::connector(
            uri,
            sockets::runtime(),
            async move |uri: AMQPUri, _| {
                let socket = connect(&uri.authority.host, uri.authority.port, tls.clone()).await?;
                Ok(AsyncTcpStream::Plain(sockets::abortable(
                    socket,
                    aborted.clone(),
                    recorded.clone(),
                )))
            },
            ConnectionProperties::default().with_connection_name("unanimo".into()),
        );
        let connection = connected.await.map_err(|error| {
            failure::connect_failure(&error, &address(node), &node.authority.userinfo.username)
        })?;
        Ok(Connection::new(connection, abort, greeting.major_version()))
    }
}

/// Parses a URL once for each of its hosts, which commas separate.
fn parse_nodes(url: &str) -> Result<Vec<AMQPUri>, String> {
    // A setting may name a file with an @. A password with a question mark makes an unknown setting.
    if has_late_at_sign(url.split('?').next().unwrap_or_default()) {
        return Err("it has an @ after its host".to_owned());
    }
    let begin = url.find("://").map_or(url.len(), |at| at + "://".len());
    let end = url[begin..]
        .find(['/', '?', '#'])
        .map_or(url.len(), |at| begin + at);
    let begin = url[begin..end].rfind('@').map_or(begin, |at| begin + at + 1);
    let (before, hosts, after) = (&url[..begin], &url[begin..end], &url[end..]);
    let parse = |host: &str| {
        if host.is_empty() && !hosts.is_empty() {
            return Err("one of its hosts is empty".to_owned());
        }
        let mut node: AMQPUri = format!("{before}{host}{after}").parse()?;
        node.query.heartbeat.get_or_insert(HEARTBEAT_SECONDS);
        // By the specification a final slash names a virtual host with an empty name, but its author means
        // the default one.
        if node.vhost.is_empty() {
            node.vhost.push('/');
        }
        Ok(node)
    };
    hosts.split(',').map(parse).collect()
}

async fn with_timeout<T>(node: &AMQPUri, step: impl Future<Output = T>) -> Result<T, Failure> {
    let within = node.query.connection_timeout().unwrap_or(CONNECT_TIMEOUT);
    timeout(within, step).await.map_err(|_| {
        let address = address(node);
        Failure::Unavailable(format!(
            "RabbitMQ connection attempt timed out after {within:?}: check the address {address}, and that the server is running"
        ))
    })
}

fn address(node: &AMQPUri) -> String {
    format!("{}:{}", node.authority.host, node.authority.port)
}

/// The PEM files that a URL names. They are read for each connection.
#[derive(Default)]
pub(crate) struct TlsFiles {
    pub(crate) roots: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

impl TlsFiles {
    /// Trusts the CA certificates in the file, or those in the system trust store.
    pub(crate) fn client_config(&self) -> Result<Arc<ClientConfig>, String> {
        let roots = match &self.roots {
            Some(file) => file_roots(file).map_err(|reason| {
                let file = file.display();
                format!("cannot read certificates from cacertfile={file}: {reason}")
            })?,
            None => system_roots(),
        };
        if roots.is_empty() {
            return Err(
                "no CA certificates found in the system trust store. Install them (Debian's package is ca-certificates), or name a file: \
                 cacertfile=/path/to/root.pem"
                    .to_owned(),
            );
        }
        let config = trust(roots)?;
        let config = match (&self.certificate, &self.key) {
            (None, None) => config.with_no_client_auth(),
            (None, Some(_)) => return Err("the URL has a keyfile but no certfile: add it".to_owned()),
            // One file may have both.
            (Some(certificate), key) => identify(config, certificate, key.as_ref().unwrap_or(certificate))
                .map_err(|reason| {
                    format!("cannot use the client certificate (certfile and keyfile): {reason}")
                })?,
        };
        Ok(Arc::new(config))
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
        assert_eq!(target.tls.roots, Some("/a b.pem".into()));
        assert_eq!(target.nodes[0].query.heartbeat, Some(5));
        assert_eq!(target.nodes[0].authority.userinfo.password, "a?b");
        assert_eq!(address(&target.nodes[0]), "broker.example:5671");
    }

    #[test]
    fn the_settings_begin_at_the_first_question_mark() {
        let with_file = target("amqps://broker.example?cacertfile=/a?b.pem").unwrap();
        assert_eq!(with_file.tls.roots, Some("/a?b.pem".into()));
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
