//! The login of a replication session at one host, with TLS and password.
//!
//! `tokio-postgres` cannot send the start-up parameter `replication`, so this module orders the steps of the
//! login. The messages and the hashes are those of `postgres-protocol`.

use std::sync::Arc;

use bytes::BytesMut;
use postgres_protocol::authentication::{md5_hash, sasl};
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, Host, SslMode, TargetSessionAttrs};
use tokio_postgres::fallible_iterator::FallibleIterator as _;
use tokio_rustls::TlsConnector;

use crate::BoxError;
use crate::postgres::replication::{Replication, Socket, malformed};
use crate::postgres::server_certificate::end_point_hash;

const UNBOUND: &str = "the connection string has channel_binding=require, but the login has no channel binding: it needs TLS, and \
                       scram-sha-256 in pg_hba.conf";

/// The hash of the server's certificate, which binds a login to its TLS session.
type EndPoint = Option<Vec<u8>>;

impl Replication {
    /// Connects to the first host in `config`. Refuses a read-only server if the connection string has
    /// `target_session_attrs=read-write`.
    pub async fn connect(config: &Config, tls: Option<&ClientConfig>) -> Result<Self, BoxError> {
        let socket = open(config).await?;
        let name = match config.get_hosts().first() {
            Some(Host::Tcp(name)) => name.as_str(),
            _ => "",
        };
        let (socket, end_point) = match tls.filter(|_| config.get_ssl_mode() != SslMode::Disable) {
            Some(tls) => encrypt(socket, config.get_ssl_mode(), tls, name).await?,
            None => (socket, None),
        };
        let mut session = Self {
            socket,
            received: BytesMut::new(),
            position: 0,
        };
        session.log_in(config, end_point).await?;
        if config.get_target_session_attrs() == TargetSessionAttrs::ReadWrite
            && session.run("SHOW transaction_read_only").await? == "on"
        {
            return Err(
                "the server is read-only, but the connection string has target_session_attrs=read-write"
                    .into(),
            );
        }
        Ok(session)
    }

    async fn log_in(&mut self, config: &Config, end_point: EndPoint) -> Result<(), BoxError> {
        let user = config.get_user().ok_or("the connection string names no user")?;
        let mut parameters = vec![
            ("client_encoding", "UTF8"),
            ("user", user),
            ("replication", "database"),
        ];
        let others = [
            ("database", config.get_dbname()),
            ("options", config.get_options()),
            ("application_name", config.get_application_name()),
        ];
        parameters.extend(
            others
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        self.send(|message| frontend::startup_message(parameters, message))
            .await?;
        self.authenticate(user, config, end_point).await?;
        // Skips `ParameterStatus` and `BackendKeyData`, the key for cancel requests.
        while !matches!(self.receive_unless_refused().await?, Message::ReadyForQuery(_)) {}
        Ok(())
    }

    async fn authenticate(
        &mut self,
        user: &str,
        config: &Config,
        end_point: EndPoint,
    ) -> Result<(), BoxError> {
        let request = self.receive_unless_refused().await?;
        if !matches!(request, Message::AuthenticationSasl(_))
            && config.get_channel_binding() == ChannelBinding::Require
        {
            return Err(UNBOUND.into());
        }
        if matches!(request, Message::AuthenticationOk) {
            return Ok(());
        }
        let password = config
            .get_password()
            .ok_or("the server requires a password, but none is configured")?;
        match request {
            Message::AuthenticationCleartextPassword => {
                self.send(|message| frontend::password_message(password, message))
                    .await?;
            }
            Message::AuthenticationMd5Password(md5) => {
                let hash = md5_hash(user.as_bytes(), password, md5.salt());
                self.send(|message| frontend::password_message(hash.as_bytes(), message))
                    .await?;
            }
            Message::AuthenticationSasl(request) => {
                let offered: Vec<_> = request.mechanisms().collect()?;
                let (mechanism, binding) =
                    choose_mechanism(&offered, config.get_channel_binding(), end_point)?;
                self.authenticate_scram(mechanism, sasl::ScramSha256::new(password, binding))
                    .await?;
            }
            _ => return Err("the server requests an unknown authentication method".into()),
        }
        match self.receive_unless_refused().await? {
            Message::AuthenticationOk => Ok(()),
            _ => Err(malformed()),
        }
    }

    /// Authenticates by SCRAM, in which the server also proves that it knows the password.
    async fn authenticate_scram(
        &mut self,
        mechanism: &str,
        mut scram: sasl::ScramSha256,
    ) -> Result<(), BoxError> {
        self.send(|message| frontend::sasl_initial_response(mechanism, scram.message(), message))
            .await?;
        let Message::AuthenticationSaslContinue(challenge) = self.receive_unless_refused().await? else {
            return Err(malformed());
        };
        scram.update(challenge.data())?;
        self.send(|message| frontend::sasl_response(scram.message(), message))
            .await?;
        let Message::AuthenticationSaslFinal(proof) = self.receive_unless_refused().await? else {
            return Err(malformed());
        };
        Ok(scram.finish(proof.data())?)
    }
}

/// Chooses among the server's SASL mechanisms, and prefers the one with channel binding.
fn choose_mechanism(
    offered: &[&str],
    wanted: ChannelBinding,
    end_point: EndPoint,
) -> Result<(&'static str, sasl::ChannelBinding), BoxError> {
    match end_point.filter(|_| wanted != ChannelBinding::Disable) {
        Some(hash) if offered.contains(&sasl::SCRAM_SHA_256_PLUS) => Ok((
            sasl::SCRAM_SHA_256_PLUS,
            sasl::ChannelBinding::tls_server_end_point(hash),
        )),
        _ if wanted == ChannelBinding::Require => Err(UNBOUND.into()),
        _ if !offered.contains(&sasl::SCRAM_SHA_256) => Err("the server does not offer SCRAM-SHA-256".into()),
        // Tells the server that the client could bind, so that it detects a mechanism that was removed on the
        // way.
        Some(_) => Ok((sasl::SCRAM_SHA_256, sasl::ChannelBinding::unrequested())),
        None => Ok((sasl::SCRAM_SHA_256, sasl::ChannelBinding::unsupported())),
    }
}

async fn open(config: &Config) -> Result<Socket, BoxError> {
    let port = *config.get_ports().first().unwrap_or(&5432);
    let stream = match (config.get_hostaddrs().first(), config.get_hosts().first()) {
        (Some(address), _) => TcpStream::connect((*address, port)).await?,
        (None, Some(Host::Tcp(name))) => TcpStream::connect((name.as_str(), port)).await?,
        (None, Some(Host::Unix(folder))) => {
            let socket = folder.join(format!(".s.PGSQL.{port}"));
            return Ok(Box::new(UnixStream::connect(socket).await?));
        }
        (None, None) => return Err("the connection string names no host".into()),
    };
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

async fn encrypt(
    mut socket: Socket,
    mode: SslMode,
    tls: &ClientConfig,
    name: &str,
) -> Result<(Socket, EndPoint), BoxError> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    socket.flush().await?;
    match socket.read_u8().await? {
        b'S' => {}
        _ if mode == SslMode::Prefer => return Ok((socket, None)),
        _ => return Err("the server does not support TLS".into()),
    }
    let connector = TlsConnector::from(Arc::new(tls.clone()));
    let encrypted = connector
        .connect(ServerName::try_from(name.to_owned())?, socket)
        .await?;
    let certificate = encrypted.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let end_point = certificate.and_then(end_point_hash);
    Ok((Box::new(encrypted), end_point))
}
