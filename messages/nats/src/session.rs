//! A connection to the server, from its handshake to its loss.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::{self, AckKind, Context};
use async_nats::{
    AuthError, Client, ConnectError, ConnectErrorKind, ConnectOptions, Event, ServerAddr, ServerError,
    Subject, connection,
};
use serde_json::Value;
use tokio::sync::{broadcast, watch};
use unanimo_messages::broker::{
    Failure, Session, URL_ESCAPES, has_late_at_sign, is_local, plain_text_refusal, tls,
};

use crate::NatsOptions;
use crate::credentials::Credentials;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Ping interval. The client closes a connection at the third ping without an answer.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum unread server errors buffered for a call. A call whose error is dropped from the buffer times out.
const MAX_ERRORS: usize = 256;

/// A connection to the server. It never reconnects automatically. The caller opens a new connection instead,
/// so the files with secrets are read again, and messages buffered on a lost connection are never sent.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) jetstream: Context,
    is_lost: watch::Receiver<bool>,
    /// The server's error texts. The server sends no other reply to a forbidden call.
    errors: broadcast::Sender<Arc<str>>,
}

impl Session for Connection {
    fn is_open(&self) -> bool {
        // Also checks the client's state, because under load the client may drop the event that sets
        // `is_lost`.
        !*self.is_lost.borrow() && self.client.connection_state() == connection::State::Connected
    }
}

impl Connection {
    pub(crate) async fn open(options: &NatsOptions) -> Result<Self, Failure> {
        let servers = parse_servers(&options.url)?;
        let addresses: Vec<String> = servers.iter().map(address).collect();
        let addresses = addresses.join(", ");
        let (lost_sender, is_lost) = watch::channel(false);
        let errors = broadcast::Sender::new(MAX_ERRORS);
        let error_sender = errors.clone();
        // No option of the client prevents a reconnect. So the client gets only a weak reference to the
        // credentials, which are dropped after the first handshake. A reconnect then fails before it can send
        // a buffered message.
        let credentials = Arc::new(Credentials::load(&servers, options.password_file.as_deref()).await?);
        let weak_credentials = Arc::downgrade(&credentials);
        let log_in = move |nonce: Vec<u8>| {
            ready(match weak_credentials.upgrade() {
                Some(credentials) => credentials.answer(&nonce),
                None => Err(AuthError::new("the connection was lost, and is never reused")),
            })
        };
        let settings = ConnectOptions::with_auth_callback(log_in)
            .name("unanimo")
            .connection_timeout(CONNECT_TIMEOUT)
            .ping_interval(PING_INTERVAL)
            // Limits consecutive connection attempts, including reconnects, to one for each server. Zero
            // would mean unlimited.
            .max_reconnects(servers.len())
            .tls_client_config(tls(options.certificates.as_deref()).await?)
            .event_callback(move |event| {
                match event {
                    Event::Disconnected | Event::Closed => _ = lost_sender.send(true),
                    Event::ServerError(ServerError::Other(text)) => _ = error_sender.send(text.into()),
                    // Other events fail no call, or are followed by a disconnect.
                    _ => {}
                }
                ready(())
            });
        let asks_for_tls = servers.iter().any(ServerAddr::tls_required);
        // A `nats:` URL of another machine still works if the server has TLS. Otherwise the client gives up
        // before it logs in.
        let is_confined = !asks_for_tls
            && !options.allow_plain_text
            && !servers.iter().all(|server| is_local(server.host()));
        let settings = if asks_for_tls || is_confined {
            settings.require_tls(true)
        } else {
            settings.tls_optional()
        };
        let client = settings.connect(strip_credentials(&servers)?).await;
        drop(credentials);
        let client = client.map_err(|error| match connect_failure(&error, &addresses) {
            Failure::Unavailable(reason) if is_confined && error.kind() == ConnectErrorKind::Tls => {
                Failure::Unavailable(format!(
                    "{reason}. Also, {}",
                    plain_text_refusal("NATS", "a server with TLS")
                ))
            }
            failure => failure,
        })?;
        let mut jetstream = match &options.domain {
            Some(domain) => jetstream::with_domain(client.clone(), domain),
            None => jetstream::new(client.clone()),
        };
        jetstream.set_timeout(options.confirm_timeout);
        Ok(Self {
            client,
            jetstream,
            is_lost,
            errors,
        })
    }

    /// Runs a call until it is answered, the connection is lost, or the server forbids the action. `action`
    /// is a substring to look for in the server's refusal. For the JetStream API it starts at `.API`, because
    /// a domain may precede that part of the subject.
    pub(crate) async fn run<T>(&self, action: &str, call: impl Future<Output = T>) -> Result<T, Failure> {
        let actions = [action];
        let failed = self.until_failure(&actions);
        tokio::select! {
            biased;
            done = call => Ok(done),
            failure = failed => Err(failure),
        }
    }

    /// Calls the JetStream API, for what the client's types leave out.
    pub(crate) async fn call(&self, subject: &str, request: &Value) -> Result<Value, Failure> {
        let called = self.jetstream.request::<_, _, Value>(subject.to_owned(), request);
        let error = match self.run(&format!(".API.{subject}"), called).await? {
            Ok(reply) if reply["error"].is_null() => return Ok(reply),
            Ok(reply) => reply["error"].to_string(),
            Err(error) => error.to_string(),
        };
        Err(Failure::Unavailable(format!("JetStream request failed: {error}")))
    }

    /// Waits until the connection is lost, or the server denies one of these actions. Denials from before
    /// this call are ignored.
    pub(crate) fn until_failure(&self, actions: &[&str]) -> impl Future<Output = Failure> {
        let (mut is_lost, mut errors) = (self.is_lost.clone(), self.errors.subscribe());
        async move {
            loop {
                let error = tokio::select! {
                    biased;
                    _ = is_lost.wait_for(|is_lost| *is_lost) => return Failure::Unavailable("the connection to NATS is lost".to_owned()),
                    error = errors.recv() => error,
                };
                if let Ok(error) = error
                    && actions.iter().any(|action| error.contains(action))
                {
                    return Failure::Refused(format!(
                        "NATS denied the request ({error}): give the user this permission"
                    ));
                }
            }
        }
    }

    /// Sends an acknowledgement of this kind to each subject, and flushes them.
    pub(crate) async fn acknowledge(
        &self,
        subjects: impl IntoIterator<Item = Subject> + Send,
        kind: AckKind,
    ) -> Result<(), Failure> {
        let sent = async {
            for subject in subjects {
                let sent = self.client.publish(subject, kind.into()).await;
                sent.map_err(|error| error.to_string())?;
            }
            self.client.flush().await.map_err(|error| error.to_string())
        };
        let sent = self.run("$JS.ACK", sent).await?;
        sent.map_err(|error| Failure::Unavailable(format!("cannot acknowledge a NATS message: {error}")))
    }
}

impl NatsOptions {
    /// Checks what can be checked without a connection. Each connection does so, too.
    ///
    /// # Errors
    ///
    /// The URL is malformed, or has a damaged NKey.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let servers = parse_servers(&self.url)?;
        match self.password_file {
            Some(_) => Ok(()),
            None => Credentials::new(&servers, None).map(drop),
        }
    }
}

fn parse_servers(url: &str) -> Result<Vec<ServerAddr>, Failure> {
    if has_comma_in_credentials(url) || url.split(',').any(has_late_at_sign) {
        return Err(bad_url());
    }
    let servers: Result<Vec<ServerAddr>, _> = url.split(',').map(|one| one.trim().parse()).collect();
    // The parser also accepts WebSockets, for which the client is not compiled.
    let is_usable = |server: &ServerAddr| !server.host().is_empty() && !server.is_websocket();
    servers
        .ok()
        .filter(|servers| servers.iter().all(is_usable))
        .ok_or_else(bad_url)
}

/// Detects a comma in a URL's credentials. The client would parse the part before the comma as a host, and
/// would resolve and log it.
fn has_comma_in_credentials(url: &str) -> bool {
    let mut credentials = url.split("://").filter_map(|rest| rest.split_once('@'));
    credentials.any(|(credentials, _)| credentials.contains(','))
}

/// Strips the credentials from the URLs, because the client logs URLs.
fn strip_credentials(servers: &[ServerAddr]) -> Result<Vec<ServerAddr>, Failure> {
    let without_user = |server: &ServerAddr| {
        let mut url = server.clone().into_inner();
        url.set_username("").and_then(|()| url.set_password(None)).ok()?;
        ServerAddr::from_url(url).ok()
    };
    let servers: Option<Vec<ServerAddr>> = servers.iter().map(without_user).collect();
    servers.ok_or_else(bad_url)
}

/// Replaces the URL parser's error, which may quote the password.
fn bad_url() -> Failure {
    Failure::Refused(format!(
        "invalid NATS URL: write tls://user:password@host:port for each server, and %2C for a comma in a password or token; {URL_ESCAPES}"
    ))
}

fn address(server: &ServerAddr) -> String {
    format!("{}:{}", server.host(), server.port())
}

fn connect_failure(error: &ConnectError, addresses: &str) -> Failure {
    match error.kind() {
        ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication => Failure::Refused(
            format!("NATS at {addresses} rejected the login: check the credentials"),
        ),
        ConnectErrorKind::Tls => Failure::Unavailable(format!(
            "cannot connect to NATS at {addresses} ({error}): check the server's certificate, and its CA in `certificates`"
        )),
        _ => Failure::Unavailable(format!(
            "cannot connect to NATS at {addresses} ({error}): check the address, and that the server is running"
        )),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const INFO: &[u8] = b"INFO {\"max_payload\":1000}\r\n";

    /// Accepts a client as a server does, and then stays silent.
    pub(crate) async fn accept_handshake(server: &TcpListener) -> BufStream<TcpStream> {
        let (client, _) = server.accept().await.unwrap();
        let mut client = BufStream::new(client);
        client.write_all(INFO).await.unwrap();
        client.flush().await.unwrap();
        let mut greeting = String::new();
        while !greeting.ends_with("PING\r\n") {
            assert!(client.read_line(&mut greeting).await.unwrap() > 0);
        }
        client.write_all(b"PONG\r\n").await.unwrap();
        client.flush().await.unwrap();
        client
    }

    #[test]
    fn a_part_of_a_token_is_not_taken_for_a_host() {
        for (url, servers) in [
            ("nats://sec,ret@a", None),
            ("sec,ret@a", None),
            ("nats://a,nats://user:12,34@b", None),
            ("nats://sec%2Cret@a,b", Some(2)),
            ("nats://a, nats://secret@b", Some(2)),
            ("secret@a,secret@b", Some(2)),
        ] {
            assert_eq!(parse_servers(url).ok().map(|all| all.len()), servers, "{url}");
        }
    }

    #[tokio::test]
    async fn concurrent_calls_each_receive_their_permission_error() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = NatsOptions::new(format!("nats://{}", server.local_addr().unwrap()));
        let (connection, mut client) = tokio::join!(Connection::open(&options), accept_handshake(&server));
        let connection = connection.unwrap();
        let (first, second) = (
            connection.until_failure(&["orders"]),
            connection.until_failure(&["invoices"]),
        );
        for topic in ["orders", "invoices"] {
            let error = format!("-ERR 'Permissions Violation for Publish to \"{topic}\"'\r\n");
            client.write_all(error.as_bytes()).await.unwrap();
        }
        client.flush().await.unwrap();
        for (failure, topic) in [(second.await, "invoices"), (first.await, "orders")] {
            assert!(
                matches!(&failure, Failure::Refused(reason) if reason.contains(topic)),
                "{failure:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_lost_connection_is_not_restored() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = NatsOptions::new(format!("nats://{}", server.local_addr().unwrap()));
        let (connection, client) = tokio::join!(Connection::open(&options), accept_handshake(&server));
        let connection = connection.unwrap();
        drop(client);

        let (mut client, _) = server.accept().await.unwrap();
        // Both calls fail if a stall of the machine has let the client's attempt time out.
        let _ = client.write_all(INFO).await;
        let mut sent = Vec::new();
        let _ = client.read_to_end(&mut sent).await;
        assert!(sent.is_empty(), "{}", String::from_utf8_lossy(&sent));
        assert!(connection.client.flush().await.is_err());
        assert!(!connection.is_open());
    }
}
