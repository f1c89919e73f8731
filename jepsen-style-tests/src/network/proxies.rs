//! The network without namespaces: its rules delay or block streams, not packets.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};

use super::dialler::Diallers;
use super::{Counts, Host, Link, Rule};
use crate::random::Seed;

/// Bytes per read.
const CHUNK_BYTES: usize = 16 * 1024;
/// Buffered chunks in each direction of a connection.
const BUFFERED_CHUNKS: usize = 256;

/// A proxy in front of each host. It identifies the caller, so that a link's rule applies to the bytes from
/// one host to another, whichever of them opened the connection. Data on a cut link is delayed until the link
/// is restored, as with TCP retransmission.
pub(super) struct Proxies {
    shared: Arc<ProxyState>,
    runtime: Option<Runtime>,
}

struct ProxyState {
    seed: Seed,
    links: Mutex<BTreeMap<Link, ProxiedLinkState>>,
    /// The listen address of each host, behind its proxy.
    hosts: Mutex<BTreeMap<Host, SocketAddr>>,
    /// Wakes the tasks that wait for a link when a rule changes.
    changed: watch::Sender<()>,
    /// Finds the host that opened a connection. The mutex allows one lookup at a time, because each reads the
    /// open files of several processes, and a burst would delay those processes' replies.
    diallers: Arc<tokio::sync::Mutex<Diallers>>,
}

struct ProxiedLinkState {
    rule: Rule,
    since: Instant,
    random: StdRng,
    counts: Counts,
}

impl Proxies {
    pub(super) fn start(seed: Seed) -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("proxies")
            .enable_all()
            .build()?;
        let shared = ProxyState {
            seed,
            links: Mutex::default(),
            hosts: Mutex::default(),
            changed: watch::Sender::new(()),
            diallers: Arc::default(),
        };
        Ok(Self {
            shared: Arc::new(shared),
            runtime: Some(runtime),
        })
    }

    /// Accepts connections at the listener and forwards them to this host, which listens at `behind`.
    pub(super) fn add(&self, host: Host, listener: StdListener, behind: SocketAddr) -> io::Result<()> {
        let Some(runtime) = &self.runtime else {
            return Err(io::Error::other("the proxies have stopped"));
        };
        listener.set_nonblocking(true)?;
        let listener = {
            let _inside = runtime.enter();
            TcpListener::from_std(listener)?
        };
        lock(&self.shared.hosts).insert(host, behind);
        runtime.spawn(Arc::clone(&self.shared).accept(host, listener, behind));
        Ok(())
    }

    pub(super) fn hosts(&self) -> Vec<Host> {
        lock(&self.shared.hosts).keys().copied().collect()
    }

    pub(super) fn set(&self, links: &[Link], rule: Rule) {
        let now = Instant::now();
        for link in links {
            self.shared.with(*link, |state| {
                state.rule = rule;
                state.since = now;
            });
        }
        self.shared.changed.send_replace(());
    }

    pub(super) fn counts(&self, link: Link) -> Counts {
        self.shared.with(link, |state| state.counts)
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl ProxyState {
    fn with<T>(&self, link: Link, act: impl FnOnce(&mut ProxiedLinkState) -> T) -> T {
        let mut links = lock(&self.links);
        act(links.entry(link).or_insert_with(|| ProxiedLinkState {
            rule: Rule::default(),
            since: Instant::now(),
            random: self.seed.stream(&format!("link {link}")),
            counts: Counts::default(),
        }))
    }

    async fn accept(self: Arc<Self>, to: Host, listener: TcpListener, behind: SocketAddr) {
        loop {
            match listener.accept().await {
                Ok((stream, dialled_from)) => {
                    tokio::spawn(Arc::clone(&self).connect(to, stream, dialled_from, behind));
                }
                Err(error) => {
                    tracing::warn!(%to, %error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        }
    }

    async fn connect(self: Arc<Self>, to: Host, dialled: TcpStream, from: SocketAddr, behind: SocketAddr) {
        let Ok(at) = dialled.local_addr() else { return };
        let hosts = lock(&self.hosts).clone();
        let mut diallers = Arc::clone(&self.diallers).lock_owned().await;
        let find = move || diallers.find(from, at, &hosts);
        let found = tokio::task::spawn_blocking(find).await.ok().flatten();
        let Some(from) = found else {
            // The connection is already closed, or belongs to no process of this run. Dropping it is safe,
            // because the run's processes reconnect.
            return;
        };
        let (there, back) = (Link { from, to }, Link { from: to, to: from });
        self.wait_until_up(there).await;
        self.wait_until_up(back).await;
        let Ok(reached) = TcpStream::connect(behind).await else {
            return;
        };
        // Fails only for a closed connection, which the first read reports.
        let _ = (dialled.set_nodelay(true), reached.set_nodelay(true));
        let (from_dialler, to_dialler) = dialled.into_split();
        let (from_host, to_host) = reached.into_split();
        tokio::join!(
            self.forward(there, from_dialler, to_host),
            self.forward(back, from_host, to_dialler)
        );
    }

    /// Copies bytes in one direction until the end of the stream.
    async fn forward(&self, link: Link, from: impl AsyncRead + Unpin, to: impl AsyncWrite + Unpin) {
        let (sender, receiver) = mpsc::channel(BUFFERED_CHUNKS);
        tokio::join!(self.take(link, from, sender), self.deliver(link, to, receiver));
    }

    async fn take(
        &self,
        link: Link,
        mut from: impl AsyncRead + Unpin,
        pieces: mpsc::Sender<(Instant, Vec<u8>)>,
    ) {
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut tail = Instant::now();
        loop {
            let length = tokio::select! {
                read = from.read(&mut buffer) => match read {
                    Ok(0) | Err(_) => return,
                    Ok(length) => length,
                },
                // The receiver has closed the connection.
                () = pieces.closed() => return,
            };
            tail = tail.max(self.with(link, |state| state.due(Instant::now())));
            if pieces.send((tail, buffer[..length].to_vec())).await.is_err() {
                return;
            }
        }
    }

    async fn deliver(
        &self,
        link: Link,
        mut to: impl AsyncWrite + Unpin,
        mut pieces: mpsc::Receiver<(Instant, Vec<u8>)>,
    ) {
        while let Some((due, piece)) = pieces.recv().await {
            tokio::time::sleep_until(due.into()).await;
            self.wait_until_up(link).await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
        // The end of the stream is delayed like data.
        self.wait_until_up(link).await;
        let _ = to.shutdown().await;
    }

    async fn wait_until_up(&self, link: Link) {
        let mut changed = self.changed.subscribe();
        loop {
            changed.mark_unchanged();
            let down_for = self.with(link, |state| state.rule.down_for(state.since.elapsed()));
            match down_for {
                Some(Duration::ZERO) => return,
                Some(down_for) => {
                    let _ = tokio::time::timeout(down_for, changed.changed()).await;
                }
                None => {
                    if changed.changed().await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

impl ProxiedLinkState {
    /// The delivery time of data that arrives now, if the link is up.
    fn due(&mut self, now: Instant) -> Instant {
        self.counts.sent += 1;
        if self.rule.is_down(now.saturating_duration_since(self.since)) {
            self.counts.cut += 1;
        }
        let mut late = self.rule.delay;
        if self.rule.jitter > Duration::ZERO {
            late += self.rule.jitter.mul_f64(self.random.random::<f64>());
        }
        if late > Duration::ZERO {
            self.counts.delayed += 1;
        }
        now + late
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::time::timeout;

    use super::*;
    use crate::member::Member;

    const HOST: Host = Host::Member(Member::Participant(1));
    const THERE: Link = Link {
        from: Host::Clients,
        to: HOST,
    };
    const BACK: Link = Link {
        from: HOST,
        to: Host::Clients,
    };
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// An echo server behind a proxy.
    async fn echo() -> (Proxies, TcpStream) {
        let echo = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let behind = echo.local_addr().unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = echo.accept().await.unwrap();
                tokio::spawn(async move {
                    let (mut from, mut to) = stream.split();
                    let _ = tokio::io::copy(&mut from, &mut to).await;
                });
            }
        });
        let proxies = Proxies::start(Seed(1)).unwrap();
        let listener = StdListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        proxies.add(HOST, listener, behind).unwrap();
        (proxies, TcpStream::connect(address).await.unwrap())
    }

    async fn ask(stream: &mut TcpStream) {
        stream.write_all(b"hello").await.unwrap();
        let mut echoed = [0; 5];
        stream.read_exact(&mut echoed).await.unwrap();
        assert_eq!(&echoed, b"hello");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn data_on_a_cut_link_arrives_once_the_link_heals() {
        let (proxies, mut stream) = echo().await;
        ask(&mut stream).await;
        for link in [THERE, BACK] {
            proxies.set(&[link], Rule::cut());
            let asked = timeout(Duration::from_millis(300), ask(&mut stream)).await;
            assert!(asked.is_err(), "a cut link must block data");
            let is_cut = async {
                while proxies.counts(link).cut == 0 {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(TIMEOUT, is_cut).await.unwrap();
            proxies.set(&[link], Rule::default());
            let mut echoed = [0; 5];
            timeout(TIMEOUT, stream.read_exact(&mut echoed))
                .await
                .unwrap()
                .unwrap();
            ask(&mut stream).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_delay_applies_to_one_direction() {
        let (proxies, mut stream) = echo().await;
        let rule = Rule {
            delay: Duration::from_millis(100),
            jitter: Duration::from_millis(50),
            ..Rule::default()
        };
        proxies.set(&[THERE], rule);
        let began = Instant::now();
        for _ in 0..3 {
            ask(&mut stream).await;
        }
        assert!(began.elapsed() >= Duration::from_millis(300));
        assert_eq!(proxies.counts(THERE).delayed, 3);
        assert_eq!(proxies.counts(BACK).delayed, 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_end_of_a_stream_is_forwarded() {
        let (proxies, mut stream) = echo().await;
        ask(&mut stream).await;
        stream.shutdown().await.unwrap();
        let mut rest = Vec::new();
        timeout(TIMEOUT, stream.read_to_end(&mut rest))
            .await
            .unwrap()
            .unwrap();
        assert!(rest.is_empty());
        assert_eq!(proxies.hosts(), [HOST]);
    }
}
