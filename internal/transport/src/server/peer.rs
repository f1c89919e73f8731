//! Identifies the caller of a request by its connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::{Extensions, Request};
use tonic::transport::server::TcpConnectInfo;
use tower::{Layer, Service};
use unanimo_core::access::Principal;

use crate::certificate::HolderNames;

/// The other end of an accepted connection, in the extensions of its requests.
#[derive(Clone, Debug)]
pub struct Peer {
    tcp: TcpConnectInfo,
    principal: Option<Arc<Principal>>,
    serial: Option<Arc<str>>,
    holder: Option<Arc<HolderNames>>,
}

impl Peer {
    /// A peer without a certificate, in plain text.
    pub(crate) fn plain(tcp: TcpConnectInfo) -> Self {
        let (principal, serial) = (None, None);
        Self {
            tcp,
            principal,
            serial,
            holder: None,
        }
    }

    /// A peer whose certificate names this principal and has this serial number.
    pub(crate) fn certified(tcp: TcpConnectInfo, principal: Arc<Principal>, serial: Arc<str>) -> Self {
        let (principal, serial) = (Some(principal), Some(serial));
        Self {
            tcp,
            principal,
            serial,
            holder: None,
        }
    }

    /// The peer that sent a request. None on connections that no [`Acceptor`](crate::Acceptor) has accepted.
    pub fn of(extensions: &Extensions) -> Option<&Self> {
        extensions.get()
    }

    /// For a forwarded call: replaces the forwarding node's principal with the client's, which is None if the
    /// client used plain text.
    #[must_use]
    pub fn on_behalf_of(self, principal: Option<Principal>) -> Self {
        let principal = principal.map(Arc::new);
        Self { principal, ..self }
    }

    /// Sets the names in the caller's certificate. For a forwarded call they are the client's, or None if the
    /// forwarding node sent none.
    #[must_use]
    pub fn with_holder(self, holder: Option<Arc<HolderNames>>) -> Self {
        Self { holder, ..self }
    }

    /// The names in the caller's certificate. None in plain text.
    pub fn holder(&self) -> Option<&HolderNames> {
        self.holder.as_deref()
    }

    /// The remote address. Available even in an application that runs its own server, where tonic's
    /// `Request::remote_addr` returns `None`.
    pub fn remote_addr(&self) -> Option<SocketAddr> {
        self.tcp.remote_addr()
    }

    /// The cluster and the role in the peer's certificate. None in plain text, which proves nothing about the
    /// peer.
    pub fn principal(&self) -> Option<&Principal> {
        self.principal.as_deref()
    }

    /// The serial number of the certificate that the connection was made with, as `openssl x509 -serial`
    /// prints it.
    pub fn serial(&self) -> Option<&str> {
        self.serial.as_deref()
    }
}

/// Adds tonic's `TcpConnectInfo` to each request, so that `Request::remote_addr` works.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerLayer;

impl<S> Layer<S> for PeerLayer {
    type Service = PeerService<S>;

    fn layer(&self, inner: S) -> PeerService<S> {
        PeerService { inner }
    }
}

/// See [`PeerLayer`].
#[derive(Clone, Copy, Debug)]
pub struct PeerService<S> {
    inner: S,
}

impl<S: Service<Request<Q>>, Q> Service<Request<Q>> for PeerService<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Q>) -> S::Future {
        if let Some(peer) = Peer::of(request.extensions()) {
            let tcp = peer.tcp.clone();
            request.extensions_mut().insert(tcp);
        }
        self.inner.call(request)
    }
}
