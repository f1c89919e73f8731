//! A proxy in front of the broker. It can cut connections, and adds TLS, which the broker lacks.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use local_processes::KafkaServer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

/// The API key of Fetch requests.
const FETCH: [u8; 2] = [0, 1];

/// The API key of JoinGroup requests.
const JOIN_GROUP: [u8; 2] = [0, 11];

/// Delays the replies to fetch requests. If there are no records, this broker replies immediately, and clients would retry in a busy
/// loop.
const FETCH_PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct KafkaProxy {
    /// The address of the proxy.
    pub(crate) address: String,
    pub(crate) groups: Arc<JoinGate>,
    cuts: watch::Sender<()>,
}

/// Delays members that join a group, like Kafka's initial rebalance delay, which this broker lacks.
#[derive(Default)]
pub(crate) struct JoinGate {
    /// A test locks it to make members wait.
    pub(crate) gate: Mutex<()>,
    /// Notified when a member waits.
    pub(crate) reached: Notify,
}

/// The target and the settings of the proxy, shared by all its connections.
struct Route {
    broker: String,
    tls: Option<TlsAcceptor>,
    /// The encoded addresses of the broker and the proxy, of equal length. The proxy replaces the first with the second in replies.
    names: [Vec<u8>; 2],
    groups: Arc<JoinGate>,
}

impl KafkaProxy {
    pub(crate) async fn start(broker: &KafkaServer, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let groups = Arc::new(JoinGate::default());
        let route = Arc::new(Route {
            broker: broker.address(),
            tls,
            names: [name("127.0.0.1", broker.port()), name("localhost", port)],
            groups: Arc::clone(&groups),
        });
        let this = Self {
            address: format!("localhost:{port}"),
            groups,
            cuts: watch::Sender::new(()),
        };
        let cuts = this.cuts.clone();
        tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                let (route, mut cut) = (Arc::clone(&route), cuts.subscribe());
                tokio::spawn(async move {
                    tokio::select! {
                        // Checks for a cut first, so that no data passes after it.
                        biased;
                        _ = cut.changed() => {}
                        // Ends with an error when one side closes the connection.
                        _ = route.serve(client) => {}
                    }
                });
            }
        });
        this
    }

    /// Closes all connections. New ones are accepted.
    pub(crate) fn cut(&self) {
        self.cuts.send_replace(());
    }
}

impl Route {
    async fn serve(&self, client: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        match &self.tls {
            None => self.exchange(client).await,
            Some(tls) => self.exchange(tls.accept(client).await?).await,
        }
    }

    /// Forwards requests sequentially. This adds no delay, because the broker also processes them in sequence.
    async fn exchange(&self, mut client: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let mut broker = TcpStream::connect(&self.broker).await?;
        broker.set_nodelay(true)?;
        loop {
            let request = read_frame(&mut client).await?;
            if request.get(4..6) == Some(&JOIN_GROUP[..]) {
                self.groups.reached.notify_one();
                drop(self.groups.gate.lock().await);
            }
            broker.write_all(&request).await?;
            let mut answer = read_frame(&mut broker).await?;
            if request.get(4..6) == Some(&FETCH[..]) {
                sleep(FETCH_PAUSE).await;
            } else {
                let [theirs, ours] = &self.names;
                replace(&mut answer, theirs, ours);
            }
            client.write_all(&answer).await?;
            client.flush().await?;
        }
    }
}

/// The encoding of a host and its port in replies.
fn name(host: &str, port: u16) -> Vec<u8> {
    [host.as_bytes(), &u32::from(port).to_be_bytes()].concat()
}

/// Reads a request or a reply, which begins with its length.
async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    let mut frame = length.to_be_bytes().to_vec();
    frame.resize(frame.len() + length as usize, 0);
    stream.read_exact(&mut frame[4..]).await?;
    Ok(frame)
}

fn replace(frame: &mut [u8], from: &[u8], to: &[u8]) {
    let mut start = 0;
    while let Some(found) = frame[start..].windows(from.len()).position(|part| part == from) {
        start += found;
        frame[start..start + to.len()].copy_from_slice(to);
    }
}
