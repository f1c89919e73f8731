//! The handshakes of both sides, and errors that name the remedy.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};
use thiserror::Error;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use unanimo_core::access::{Server, WrongServer};
use unanimo_core::causes;
use unanimo_dial::explanation::{explain_refusal, in_words};

use super::config::TlsConfig;
use super::credentials::Credentials;
use super::socket::{BytesSentAhead, Socket, TlsSocket};
use super::verifier::Side;
use crate::server::connection::PREFACE;

/// First byte of a TLS connection: the record type "handshake". HTTP/2 starts with `P`.
const HANDSHAKE_RECORD: u8 = 22;

/// A connection that was not established. No call was sent on it.
#[derive(Debug, Error)]
pub(crate) enum HandshakeError {
    /// One end has refused the certificate of the other, or they do not speak the same protocol.
    #[error("{}", explain(.0))]
    Tls(Error),
    /// A participant answers in plain text.
    #[error(
        "the participant speaks plain text: give it a certificate folder, too; if the service runs the gRPC server itself, that \
         server has to accept the connections of `Participant::incoming`"
    )]
    PlainTextParticipant,
    /// The server's certificate does not name the expected role.
    #[error(transparent)]
    WrongServer(#[from] WrongServer),
    /// The peer has closed the connection without a reason.
    #[error("the peer closed the connection during the handshake")]
    Closed,
    /// An I/O error ended the handshake.
    #[error(transparent)]
    Io(io::Error),
}

impl HandshakeError {
    /// Whether the peer has answered in plain text.
    pub(super) fn is_plain_text(&self) -> bool {
        matches!(
            self,
            Self::PlainTextParticipant | Self::Tls(Error::InvalidMessage(InvalidMessage::InvalidContentType))
        )
    }
}

/// Whether a call was not sent because the caller or the server rejected the other's certificate, or because
/// the server speaks plain text. A retry does not help until one of them gets another certificate.
pub fn certificate_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    match causes(error).find_map(|cause| cause.downcast_ref()) {
        Some(
            HandshakeError::Tls(_) | HandshakeError::PlainTextParticipant | HandshakeError::WrongServer(_),
        ) => true,
        Some(HandshakeError::Closed | HandshakeError::Io(_)) | None => false,
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        let tls = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
        match tls {
            Some(tls) => Self::Tls(tls.clone()),
            None if error.kind() == io::ErrorKind::UnexpectedEof => Self::Closed,
            None => Self::Io(error),
        }
    }
}

/// Accepts plain text and TLS, which the first byte distinguishes.
pub(crate) async fn accept(stream: TcpStream, credentials: &Credentials) -> Result<Socket, HandshakeError> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(HandshakeError::Closed);
    }
    if first != [HANDSHAKE_RECORD] {
        return Ok(Socket::Plain(stream));
    }
    let config = credentials.current();
    let stream = TlsAcceptor::from(Arc::clone(&config.server))
        .accept(stream)
        .await?;
    let socket = admit(stream.into(), Side::Client, credentials, &config)?;
    Ok(Socket::Tls(Box::new(socket)))
}

/// Connects with TLS to a server with this role.
pub(super) async fn connect(
    stream: TcpStream,
    credentials: &Credentials,
    expected: &Server,
) -> Result<Socket, HandshakeError> {
    let config = credentials.current();
    let connector = TlsConnector::from(Arc::clone(&config.client));
    // The library requires a server name, which is neither sent nor verified.
    let name = ServerName::from(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let connected = connector.connect(name, stream).await;
    let mut stream = connected.map_err(|error| match (HandshakeError::from(error), expected) {
        (error, Server::Participant(_)) if error.is_plain_text() => HandshakeError::PlainTextParticipant,
        (error, _) => error,
    })?;
    // The client sends first: a server that also accepts HTTP/1 sends nothing until it has detected the HTTP
    // version.
    let sent = async {
        stream.write_all(PREFACE).await?;
        stream.flush().await
    };
    let sent = sent.await;
    // With TLS 1.3 the client's handshake ends before the server has verified the client's certificate. The
    // server's first bytes, its HTTP/2 settings, show that it has accepted the certificate. The client waits
    // for them, because a call sent before a refusal would have an unknown outcome.
    if stream.fill_buf().await?.is_empty() {
        return Err(HandshakeError::Closed);
    }
    // A write error is reported only after the read, because the read returns the server's reason for a
    // refusal.
    sent?;
    let mut socket = admit(stream.into(), Side::Server, credentials, &config)?;
    socket.sent_ahead = BytesSentAhead(PREFACE.len());
    expected.check(socket.principal.role())?;
    Ok(Socket::Tls(Box::new(socket)))
}

fn admit(
    stream: TlsStream<TcpStream>,
    side: Side,
    credentials: &Credentials,
    used: &Arc<TlsConfig>,
) -> Result<TlsSocket, HandshakeError> {
    let chain = stream
        .get_ref()
        .1
        .peer_certificates()
        .unwrap_or_default()
        .to_vec();
    let admission = credentials
        .admit(side, chain, used)
        .map_err(HandshakeError::Tls)?;
    let leaf = admission.chain().first();
    let leaf = leaf.ok_or(HandshakeError::Tls(Error::NoCertificatesPresented))?;
    // Must follow the admission, because a concurrent revocation may have rechecked the open connections
    // before this one was added.
    let (principal, read) = used.principal_of(leaf).map_err(HandshakeError::Tls)?;
    Ok(TlsSocket {
        stream,
        admission,
        principal: Arc::new(principal),
        serial: read.serial().into(),
        holder: Arc::new(read.holder()),
        sent_ahead: BytesSentAhead(0),
    })
}

/// The reason and the remedy.
fn explain(error: &Error) -> String {
    let explanation = match error {
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateExpired => {
                "the peer refused the certificate of this process as expired or not yet valid: renew it, or correct the clocks"
            }
            AlertDescription::CertificateRevoked => {
                "the peer refused the certificate of this process, because an operator has revoked it: issue a new certificate"
            }
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "the peer refused the certificate of this process, because it does not trust its authority: use a certificate of \
                 the cluster's authority, or add the authority to ca.crt of the peer"
            }
            AlertDescription::CertificateRequired => {
                "the peer requires a certificate: give this process a certificate folder"
            }
            AlertDescription::CertificateUnknown => {
                "the peer refused the certificate of this process, because it names no role in the peer's cluster, or its chain is not \
                 supported: the peer's log has the reason. `unanimo cert` issues a suitable one"
            }
            AlertDescription::UnsupportedCertificate => {
                "the peer refused the certificate of this process, because its extended key usage is wrong: nodes and \
                 participants need server and client authentication, others client authentication"
            }
            _ => {
                return format!(
                    "the peer refused the connection with the TLS alert \"{}\"",
                    in_words(alert)
                );
            }
        },
        Error::InvalidCertificate(problem) => match problem {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the peer's certificate has expired: renew it, or correct the clocks"
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "the peer's certificate is not valid yet: correct the clocks"
            }
            CertificateError::Revoked => {
                "an operator has revoked the peer's certificate: give the peer a new certificate"
            }
            // Authorities of one cluster have the same name: the library may try the wrong authority's key
            // and report a bad signature.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "the authority of the peer's certificate is not trusted: give the peer a certificate of the cluster's authority, or \
                 add its authority to ca.crt here"
            }
            _ => return format!("the peer's certificate is not usable: {}", explain_refusal(error)),
        },
        Error::NoCertificatesPresented => "the peer presented no certificate: give it a certificate folder",
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer speaks plain text: give it a certificate folder, too"
        }
        _ => return format!("TLS failed: {}", explain_refusal(error)),
    };
    explanation.to_owned()
}
