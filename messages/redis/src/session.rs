//! A connection to the server, from its handshake to its loss.

use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, ConnectionInfo, ErrorKind, IntoConnectionInfo as _,
    ProtocolVersion, RedisConnectionInfo, RedisError, Value,
};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use unanimo_messages::broker::{
    Failure, Session, Transport, URL_ESCAPES, check_plain_text, connect, has_late_at_sign, password, tls,
};

use crate::RedisOptions;

/// Timeout of a connection attempt. It includes the DNS lookup, which takes five seconds if the first name
/// server is dead.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum duration of a blocking read.
pub(crate) const BLOCK: Duration = Duration::from_secs(1);

/// The remedy for a URL that leads to a Sentinel.
pub(crate) const NO_SENTINEL: &str = "Put the primary's address into the URL, and not that of a Sentinel";

/// A connection, which pipelines the commands of many callers.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    /// The server's address.
    pub(crate) server: Arc<str>,
    commands: MultiplexedConnection,
    /// Cancelled once the connection must not be used again.
    retired: CancellationToken,
}

impl Session for Connection {
    fn is_open(&self) -> bool {
        !self.retired.is_cancelled()
    }
}

impl Connection {
    pub(crate) async fn open(options: &RedisOptions) -> Result<Self, Failure> {
        let (info, has_tls) = options.target()?;
        let ConnectionAddr::Tcp(host, port) = info.addr() else {
            return Err(bad_url());
        };
        // Forces RESP2, whatever the URL selects, because this crate parses replies in that format.
        let mut handshake = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP2);
        // The client would pipeline `CLIENT SETINFO`, and then lose the error with which the server closes a
        // new connection.
        handshake = handshake.set_skip_set_lib_name();
        if let Some(password) = password(options.password_file.as_deref()).await? {
            handshake = handshake.set_password(password);
        }
        let tls = match has_tls {
            true => Some(Arc::new(tls(options.certificates.as_deref()).await?)),
            false => None,
        };
        let response_timeout = options.confirm_timeout.saturating_add(BLOCK);
        let settings = AsyncConnectionConfig::new().set_response_timeout(Some(response_timeout));
        let address: Arc<str> = format!("{host}:{port}").into();
        let opening = async {
            let socket = connect(host, *port, tls).await?;
            let connection = Self::start(&address, socket, &handshake, settings).await?;
            // If a required password is missing, the server accepts the connection, but refuses the first
            // command.
            connection.run(&redis::cmd("PING")).await?;
            Ok::<_, RedisError>(connection)
        };
        match timeout(CONNECT_TIMEOUT, opening).await {
            Ok(opened) => opened.map_err(|error| connect_failure(&error, &address)),
            Err(_) => Err(Failure::Unavailable(format!(
                "Redis connection attempt timed out after {CONNECT_TIMEOUT:?}: check the address {address}, and that the server is running"
            ))),
        }
    }

    async fn start(
        server: &Arc<str>,
        socket: Box<dyn Transport>,
        handshake: &RedisConnectionInfo,
        settings: AsyncConnectionConfig,
    ) -> Result<Self, RedisError> {
        let (commands, running) = MultiplexedConnection::new_with_config(handshake, socket, settings).await?;
        let retired = CancellationToken::new();
        let ended = retired.clone().drop_guard();
        // The task ends when the last clone of the connection is dropped, or when the connection is lost.
        tokio::spawn(async move {
            running.await;
            drop(ended);
        });
        Ok(Self {
            server: Arc::clone(server),
            commands,
            retired,
        })
    }

    pub(crate) async fn run(&self, command: &Cmd) -> Result<Value, RedisError> {
        // A cancelled command retires the connection, too: a caller with a shorter timeout than the
        // connection's would otherwise retry on a dead connection forever.
        let retire = self.retired.clone().drop_guard();
        let done = command.query_async(&mut self.commands.clone()).await;
        // After a failover the former primary keeps its connections open, and only a new connection can reach
        // the new primary.
        let is_lost = |error: &RedisError| {
            error.is_timeout() || error.is_unrecoverable_error() || error.code() == Some("READONLY")
        };
        if !done.as_ref().is_err_and(is_lost) {
            retire.disarm();
        }
        done
    }
}

impl RedisOptions {
    /// Checks what can be checked without a connection. Each connection does so, too.
    ///
    /// # Errors
    ///
    /// The URL is malformed; or plain text would leave this machine, and is not allowed.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        self.target().map(drop)
    }

    /// The server, and whether it is called with TLS.
    fn target(&self) -> Result<(ConnectionInfo, bool), Failure> {
        if has_late_at_sign(&self.url) {
            return Err(bad_url());
        }
        let secure = self.url.strip_prefix("rediss://");
        // Hides `rediss:` from the client, because the client's own TLS panics in a program with several
        // cryptographic providers.
        let url = secure.map_or(self.url.clone(), |rest| format!("redis://{rest}"));
        // Discards the parser's error, which may quote the password.
        let info = url.into_connection_info().map_err(|_| bad_url())?;
        let ConnectionAddr::Tcp(host, _) = info.addr() else {
            return Err(bad_url());
        };
        if secure.is_none() {
            check_plain_text(host, self.allow_plain_text, "Redis", "a rediss:// URL")?;
        }
        Ok((info, secure.is_some()))
    }
}

fn bad_url() -> Failure {
    Failure::Refused(format!(
        "invalid Redis URL: write rediss://user:password@host:port/database; {URL_ESCAPES}"
    ))
}

fn connect_failure(error: &RedisError, address: &str) -> Failure {
    let says = |text| error.to_string().contains(text);
    match error.code() {
        Some("WRONGPASS" | "NOAUTH") => Failure::Refused(format!(
            "Redis at {address} rejected the login: check the credentials"
        )),
        // Matches the text, because the client replaces the error code `DENIED` in a reply to `SELECT`.
        _ if says("protected mode") => Failure::Refused(format!(
            "Redis at {address} is in protected mode, and refuses other hosts: give it a password"
        )),
        Some("ERR") if says("max number of clients") => Failure::Unavailable(format!(
            "Redis at {address} has too many connections: close some, or raise maxclients"
        )),
        Some("ERR") if says("without any password configured") => Failure::Refused(format!(
            "Redis at {address} has no password: set requirepass, or connect without a password"
        )),
        // Only the code is shown, because a server that does not support AUTH quotes the command's arguments,
        // including the password.
        Some(code) if error.kind() == ErrorKind::AuthenticationFailed => Failure::Refused(format!(
            "Redis at {address} answered AUTH with {code}: check that it accepts passwords, and runs version 6.2 or later"
        )),
        _ => Failure::Unavailable(format!(
            "cannot connect to Redis at {address} ({error}): check the address, that the server is running and below maxclients, and with \
             TLS its certificate and the issuer in `certificates`"
        )),
    }
}

/// Translates an error of a command for a topic's stream.
pub(crate) fn failure(error: &RedisError, topic: &str) -> Failure {
    match error.code() {
        Some("OOM") => Failure::Unavailable(
            "Redis is out of memory: remove consumed messages with XTRIM, or raise maxmemory".to_owned(),
        ),
        Some("WRONGTYPE") => Failure::Refused(format!(
            "the key {topic} in Redis is not a stream: delete it, or choose another topic"
        )),
        Some("NOPERM") => Failure::Refused(format!(
            "Redis denied the command ({error}): give the user this permission with ACL SETUSER"
        )),
        Some("READONLY") => {
            Failure::Unavailable("this Redis is a replica: use the primary's address in the URL".to_owned())
        }
        Some("MOVED" | "ASK" | "CLUSTERDOWN") => Failure::Unavailable(
            "this Redis is a node of a cluster, which is not supported: use a standalone server".to_owned(),
        ),
        // The error is not shown, because it quotes the command's arguments.
        Some("ERR") if error.to_string().contains("unknown command") => Failure::Unavailable(format!(
            "this server lacks a command for streams: use Redis 6.2 or later, without renamed commands. {NO_SENTINEL}"
        )),
        _ => Failure::Unavailable(format!("a Redis command failed: {error}")),
    }
}
