//! A TCP proxy that stands for the network between a client and a server.
//!
//! A connection can fail in two ways, and code has to survive both. If it is *cut*, both sides learn so at
//! once, as when a process dies. If it goes *silent*, it stays open and passes nothing, as when a machine
//! loses power or a firewall forgets the connection; only a timeout reveals that. A test causes either with a
//! [`Proxy`], and the server keeps running with all its data.
//!
//! The proxy knows no protocol. A test that has to act at a certain message forwards the connection itself,
//! with a [`Tap`].

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::within_patience;

const ANY_PORT: &str = "127.0.0.1:0";

/// Controls a TCP proxy. The proxy runs until its runtime ends, even if all clones of this handle are
/// dropped.
///
/// The constructors panic if they cannot listen. If the server refuses a connection, the proxy closes the
/// client's.
#[derive(Clone, Debug)]
pub struct Proxy {
    address: String,
    port: u16,
    state: Arc<watch::Sender<State>>,
}

/// The rarer settings of a [`Proxy`].
#[derive(Clone, Default)]
pub struct ProxyOptions {
    /// Where the proxy listens, as `host:port`. The default is a free loopback port.
    pub listen: Option<String>,
    /// Makes the proxy speak TLS with its clients; see [`tls_acceptor`](crate::tls_acceptor).
    pub tls: Option<TlsAcceptor>,
}

/// Connections are numbered from 1 as they are accepted, so a fault is the number of the last connection that
/// it affects.
#[derive(Debug, Default)]
struct State {
    /// Where the next connection leads, if not to `target`.
    first_target: Option<String>,
    target: Option<String>,
    is_down: bool,
    is_silent: bool,
    accepted: usize,
    cut_up_to: usize,
    silent_up_to: usize,
    /// These connections are silent, too, and their side towards the server is closed.
    server_closed_up_to: usize,
}

impl Proxy {
    /// Starts a proxy to the server at `target`, which is `host:port`.
    pub async fn start(target: &str) -> Self {
        Self::start_with(target, ProxyOptions::default()).await
    }

    /// Like [`start`](Self::start), with options.
    pub async fn start_with(target: &str, options: ProxyOptions) -> Self {
        let state = State {
            target: Some(target.to_owned()),
            ..State::default()
        };
        Self::listen(state, options).await
    }

    /// Starts a proxy to the server of a URL like `postgres://user@host:port/database`. Also returns the URL
    /// that leads through the proxy.
    pub async fn for_url(url: &str) -> (Self, String) {
        let (before, server, after) = split_at_server(url);
        let proxy = Self::start(server).await;
        let url = format!("{before}{}{after}", proxy.address);
        (proxy, url)
    }

    /// Starts a proxy that acts like a load balancer, or like a stale DNS record. The first connection leads
    /// to `first`. Later ones lead to `later`, or are closed if that is `None`.
    pub async fn first_then(first: &str, later: Option<&str>) -> Self {
        let state = State {
            first_target: Some(first.to_owned()),
            target: later.map(str::to_owned),
            ..State::default()
        };
        Self::listen(state, ProxyOptions::default()).await
    }

    async fn listen(state: State, options: ProxyOptions) -> Self {
        let listener = TcpListener::bind(options.listen.as_deref().unwrap_or(ANY_PORT)).await;
        let listener = listener.expect("the proxy's port is free");
        let address = listener.local_addr().expect("a listener has an address");
        let state = Arc::new(watch::Sender::new(state));
        tokio::spawn(accept(listener, options.tls, Arc::clone(&state)));
        Self {
            address: address.to_string(),
            port: address.port(),
            state,
        }
    }

    /// The address for clients, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The port of [`address`](Self::address).
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The number of connections that the proxy has accepted, including those that it closed at once.
    pub fn connections(&self) -> usize {
        self.state.borrow().accepted
    }

    /// Waits until the proxy has accepted at least this many connections.
    pub async fn wait_for_connections(&self, count: usize) {
        let mut state = self.state.subscribe();
        let accepted = async { drop(state.wait_for(|state| state.accepted >= count).await) };
        within_patience("connections to the proxy", accepted).await;
    }

    /// Leads new connections to another server.
    pub fn retarget(&self, target: &str) {
        self.state.send_modify(|state| {
            state.first_target = None;
            state.target = Some(target.to_owned());
        });
    }

    /// Closes all open connections.
    pub fn cut(&self) {
        self.state.send_modify(|state| state.cut_up_to = state.accepted);
    }

    /// Closes all open connections. While the proxy is down, it also closes each new one.
    pub fn set_up(&self, is_up: bool) {
        self.state.send_modify(|state| {
            state.cut_up_to = state.accepted;
            state.is_down = !is_up;
        });
    }

    /// Makes all open connections silent for good. Neither side sees them close.
    pub fn silence(&self) {
        self.state
            .send_modify(|state| state.silent_up_to = state.accepted);
    }

    /// With `true`, makes all open and new connections silent. With `false`, new connections work again.
    pub fn set_silent(&self, is_silent: bool) {
        self.state.send_modify(|state| {
            state.is_silent = is_silent;
            if is_silent {
                state.silent_up_to = state.accepted;
            }
        });
    }

    /// Like [`silence`](Self::silence) for the clients, while the server sees the connections close. So it is
    /// when a server's machine fails and another one, which has none of its sessions, takes its name.
    pub fn silence_clients(&self) {
        self.state.send_modify(|state| {
            state.silent_up_to = state.accepted;
            state.server_closed_up_to = state.accepted;
        });
    }
}

impl State {
    /// Counts a new connection. Returns its number and its server, or `None` if it is to be closed.
    fn admit(&mut self) -> Option<(usize, String)> {
        self.accepted += 1;
        if self.is_down {
            return None;
        }
        if self.is_silent {
            self.silent_up_to = self.accepted;
        }
        let target = self.first_target.take().or_else(|| self.target.clone())?;
        Some((self.accepted, target))
    }
}

/// Splits a URL into what precedes its `host:port`, that address, and the rest.
fn split_at_server(url: &str) -> (&str, &str, &str) {
    let authority = url.find("://").map_or(0, |scheme| scheme + 3);
    let end = url[authority..]
        .find(['/', '?'])
        .map_or(url.len(), |end| authority + end);
    let start = url[..end].rfind('@').map_or(authority, |user| user + 1);
    (&url[..start], &url[start..end], &url[end..])
}

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>, state: Arc<watch::Sender<State>>) {
    loop {
        let (client, _) = listener.accept().await.expect("the proxy accepts connections");
        let mut admitted = None;
        state.send_modify(|state| admitted = state.admit());
        let Some((number, target)) = admitted else {
            continue;
        };
        let (tls, state) = (tls.clone(), state.subscribe());
        // An error ends only this connection, which its client notices.
        tokio::spawn(async move {
            client.set_nodelay(true)?;
            match tls {
                Some(tls) => forward(tls.accept(client).await?, &target, number, state).await,
                None => forward(client, &target, number, state).await,
            }
        });
    }
}

/// Forwards the connection with this number until it ends or a fault affects it.
async fn forward(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    target: &str,
    number: usize,
    mut state: watch::Receiver<State>,
) -> io::Result<()> {
    let mut until = async |last: fn(&State) -> usize| {
        drop(state.wait_for(|state| number <= last(state)).await);
    };
    let mut server = None;
    let copy = async {
        let server = server.insert(TcpStream::connect(target).await?);
        server.set_nodelay(true)?;
        copy_bidirectional(&mut client, server).await
    };
    tokio::select! {
        // Looks for a fault first, so that no data passes after it.
        biased;
        () = until(|state| state.cut_up_to.max(state.silent_up_to)) => {}
        copied = copy => return copied.map(drop),
    }
    until(|state| state.cut_up_to.max(state.server_closed_up_to)).await;
    drop(server);
    until(|state| state.cut_up_to).await;
    Ok(())
}

/// A proxy that the test drives itself, one connection at a time, to watch, delay or change the bytes.
#[derive(Debug)]
pub struct Tap {
    listener: TcpListener,
    address: String,
    target: String,
}

impl Tap {
    /// Listens on a free loopback port, for the server at `target`.
    pub async fn bind(target: &str) -> Self {
        let listener = TcpListener::bind(ANY_PORT).await.expect("a port is free");
        let address = listener.local_addr().expect("a listener has an address");
        Self {
            listener,
            address: address.to_string(),
            target: target.to_owned(),
        }
    }

    /// The address for clients, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Waits for the next connection.
    pub async fn accept(&self) -> TcpStream {
        self.listener
            .accept()
            .await
            .expect("the tap accepts connections")
            .0
    }

    /// Forwards the next connection until it is closed. Each chunk, in either direction, passes through
    /// `filter`.
    pub async fn forward(&self, filter: impl AsyncFnMut(&mut [u8])) {
        self.forward_from(&mut self.accept().await, filter).await;
    }

    /// Like [`forward`](Self::forward), for an accepted connection.
    pub async fn forward_from(&self, client: &mut TcpStream, mut filter: impl AsyncFnMut(&mut [u8])) {
        let mut server = TcpStream::connect(&self.target)
            .await
            .expect("the server listens");
        let (mut request, mut reply) = (vec![0; 65_536], vec![0; 65_536]);
        loop {
            let (read, buffer, receiver) = tokio::select! {
                read = client.read(&mut request) => (read, &mut request, &mut server),
                read = server.read(&mut reply) => (read, &mut reply, &mut *client),
            };
            let Ok(length @ 1..) = read else { return };
            filter(&mut buffer[..length]).await;
            if receiver.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    }
}
