//! `unanimo page`: serves the page on loopback, where a secret in the URL replaces the client certificate.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hyper::Request;
use hyper::body::Incoming;
use thiserror::Error;
use tokio::net::TcpListener;
use unanimo_program::serve_request;
use unanimo_transport::{Acceptor, Connection, Connector};

use super::{AuditSource, Page, not_found};

/// Limit of open connections. A browser opens six.
const MAX_CONNECTIONS: usize = 64;

/// The page of a cluster on loopback, for the browsers of one user.
pub struct LocalPage {
    listener: TcpListener,
    address: SocketAddr,
    /// The prefix of all paths, which other users of this machine and other sites in the browser cannot
    /// guess.
    secret: String,
    page: Arc<Page>,
}

/// The page cannot be served.
#[derive(Debug, Error)]
#[error("cannot listen on port {port} of 127.0.0.1: {source}; choose another --port, or omit it")]
pub struct PageError {
    /// The requested port on 127.0.0.1.
    pub port: u16,
    /// Why listening failed.
    pub source: io::Error,
}

impl LocalPage {
    /// Listens on `port`, or on any free port if it is 0. All `nodes` must belong to one cluster.
    ///
    /// # Errors
    ///
    /// [`PageError`], for example if the port is in use.
    pub async fn bind(
        connector: Arc<dyn Connector>,
        nodes: Vec<String>,
        port: u16,
    ) -> Result<Self, PageError> {
        let to_error = |source| PageError { port, source };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.map_err(to_error)?;
        Ok(Self {
            address: listener.local_addr().map_err(to_error)?,
            listener,
            secret: format!("{:032x}", rand::random::<u128>()),
            page: Page::new(connector, nodes, AuditSource::Nodes),
        })
    }

    /// The address of the page. It contains the secret that grants access.
    pub fn url(&self) -> String {
        format!("http://{}/{}/", self.address, self.secret)
    }

    /// Serves the page until `shutdown` completes.
    pub async fn serve(self, shutdown: impl Future<Output = ()>) {
        let acceptor = Acceptor::with_limit(self.listener, MAX_CONNECTIONS);
        let prefix = format!("/{}/", self.secret).into();
        // Cancelling `accept` loses only connections that it has not accepted yet.
        tokio::select! {
            () = shutdown => {}
            () = accept(acceptor, self.page, prefix) => {}
        }
    }
}

async fn accept(mut acceptor: Acceptor, page: Arc<Page>, prefix: Arc<str>) {
    loop {
        let connection = acceptor.accept().await;
        tokio::spawn(answer(connection, Arc::clone(&page), Arc::clone(&prefix)));
    }
}

async fn answer(connection: Connection, page: Arc<Page>, prefix: Arc<str>) {
    let respond = |request: Request<Incoming>| {
        let (page, prefix) = (Arc::clone(&page), Arc::clone(&prefix));
        async move {
            let part = request.uri().path().strip_prefix(&*prefix);
            match part {
                Some(part) => page.respond(part, request.uri().query()).await,
                None => not_found("use the full address that `unanimo page` printed"),
            }
        }
    };
    serve_request(connection, respond).await;
}
