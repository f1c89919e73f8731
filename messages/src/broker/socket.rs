//! Sockets for client libraries that can run on a connection opened by the caller, and the rule for
//! connections without TLS: they stay on this machine, unless the option `allow_plain_text` says otherwise.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::Failure;

/// Timeout of the TCP handshake at each address but the last. Otherwise an address that drops packets would
/// use up the caller's deadline.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// The transport of a connection, plain or encrypted.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Connects to a broker, in plain text if `tls` is `None`. The caller sets the deadline.
///
/// # Errors
///
/// The broker cannot be reached, or its certificate is not accepted.
pub async fn connect(
    host: &str,
    port: u16,
    tls: Option<Arc<ClientConfig>>,
) -> io::Result<Box<dyn Transport>> {
    let stream = connect_tcp(lookup_host((host, port)).await?.collect()).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else {
        return Ok(Box::new(stream));
    };
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(tls).connect(name, stream).await?;
    Ok(Box::new(stream))
}

async fn connect_tcp(mut addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let last = addresses.pop();
    for address in addresses {
        if let Ok(Ok(stream)) = timeout(ADDRESS_TIMEOUT, TcpStream::connect(address)).await {
            return Ok(stream);
        }
    }
    TcpStream::connect(last.as_slice()).await
}

/// Whether a host is this machine. Other machines cannot read the traffic of its loopback interface.
pub fn is_local(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost")
        || host
            .parse()
            .is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// The refusal of plain text to another machine, with both remedies. `with_tls` says how to encrypt, such as
/// "a rediss:// URL".
///
/// It does not name the host, which may be part of a password if the URL is malformed.
pub fn plain_text_refusal(broker: &str, with_tls: &str) -> String {
    format!(
        "plain text beyond loopback is refused. Use {with_tls} for {broker}, or set allow_plain_text (for commands: --allow-plain-text). In \
         plain text others on the network can read the messages and the password, and forge messages"
    )
}

/// Checks the host of a connection without TLS, before anything is sent.
///
/// # Errors
///
/// The host is another machine, and plain text is not allowed.
pub fn check_plain_text(host: &str, is_allowed: bool, broker: &str, with_tls: &str) -> Result<(), Failure> {
    match is_allowed || is_local(host) {
        true => Ok(()),
        false => Err(Failure::Refused(plain_text_refusal(broker, with_tls))),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn an_address_that_drops_packets_is_skipped() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listeners = [
            socket.listen(0).unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        ];
        let [silent, open] = listeners
            .each_ref()
            .map(|listener| listener.local_addr().unwrap());
        // Connections fill the first listener's backlog, after which the kernel drops its packets.
        let mut queued = Vec::new();
        while queued
            .last()
            .is_none_or(|stream: &TcpStream| stream.peer_addr().unwrap() != open)
        {
            let connected = timeout(Duration::from_secs(30), connect_tcp(vec![silent, open])).await;
            queued.push(connected.unwrap().unwrap());
        }
    }
}
