//! Installs a [`PreludeStream`] as a TLS stream, because `tokio-postgres` hands a socket that it has dialled only to its TLS connector.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use tokio_postgres::config::{Host, SslMode, SslNegotiation};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres::{Config, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::either::Either;

use super::PreludeSender;
use super::stream::PreludeStream;

type Encrypted = <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream;
type Stream = PreludeStream<Either<Socket, Encrypted>>;

/// The connector of one connection. Clones share its sender.
#[derive(Clone)]
pub(crate) struct PreludeConnector {
    /// None if the socket stays unencrypted.
    tls: Option<MakeRustlsConnect>,
    /// The sender of the latest stream, because the driver may try several hosts.
    sender: Arc<Mutex<Option<PreludeSender>>>,
}

/// A [`PreludeConnector`] for one host.
pub(crate) struct Handshake {
    connector: PreludeConnector,
    host: String,
}

impl PreludeConnector {
    pub(crate) fn encrypting(tls: MakeRustlsConnect) -> Self {
        Self {
            tls: Some(tls),
            sender: Arc::default(),
        }
    }

    /// A connector without encryption, and the settings that make the driver call it without asking the server for TLS. None if `config`
    /// requires TLS, or lacks a host name, without which the driver calls no connector.
    pub(crate) fn plaintext(config: &Config) -> Option<(Self, Config)> {
        if config.get_ssl_mode() == SslMode::Require || !matches!(config.get_hosts(), [Host::Tcp(_)]) {
            return None;
        }
        let (mut config, sender) = (config.clone(), Arc::default());
        config
            .ssl_mode(SslMode::Require)
            .ssl_negotiation(SslNegotiation::Direct);
        Some((Self { tls: None, sender }, config))
    }

    /// The sender of the established connection. None if the driver has bypassed the connector, as for a server that declines TLS.
    pub(crate) fn into_sender(self) -> Option<PreludeSender> {
        self.sender().take().filter(|sender| !sender.0.is_closed())
    }

    fn sender(&self) -> MutexGuard<'_, Option<PreludeSender>> {
        self.sender.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MakeTlsConnect<Socket> for PreludeConnector {
    type Stream = Stream;
    type TlsConnect = Handshake;
    type Error = io::Error;

    fn make_tls_connect(&mut self, host: &str) -> io::Result<Handshake> {
        Ok(Handshake {
            connector: self.clone(),
            host: host.to_owned(),
        })
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = Stream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Stream>>;

    fn connect(mut self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let inner = match &mut self.connector.tls {
                None => Either::Left(socket),
                Some(tls) => {
                    let Ok(handshake) = MakeTlsConnect::<Socket>::make_tls_connect(tls, &self.host);
                    Either::Right(handshake.connect(socket).await?)
                }
            };
            let (stream, sender) = PreludeStream::new(inner);
            *self.connector.sender() = Some(sender);
            Ok(stream)
        })
    }
}

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        match self.get_ref() {
            Either::Left(_) => ChannelBinding::none(),
            Either::Right(encrypted) => encrypted.channel_binding(),
        }
    }
}
