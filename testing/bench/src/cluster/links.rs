//! TCP proxies that delay all data, like a long network link. Data that is on its way does not hold up later
//! data, so a sender that pipelines its requests pays the delay once.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Maximum reads that are on their way in one direction of a connection.
const WINDOW: usize = 1024;

/// The proxies of a cluster, which share one delay. Dropping this closes them and their connections.
#[derive(Default)]
pub(crate) struct Links {
    /// The address of each server's proxy.
    proxies: BTreeMap<String, String>,
    delay: watch::Sender<Duration>,
    tasks: JoinSet<()>,
}

impl Links {
    /// Starts a proxy for the server at this address.
    pub(super) async fn add(&mut self, server: String) -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        self.proxies
            .insert(server.clone(), listener.local_addr()?.to_string());
        let delay = self.delay.subscribe();
        self.tasks.spawn(async move {
            // An error ends only one connection, which its client notices.
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(forward(client, server.clone(), delay.clone()));
            }
        });
        Ok(())
    }

    /// The address at which clients reach a server: that of its proxy, if it has one.
    pub(crate) fn address_of<'a>(&'a self, server: &'a str) -> &'a str {
        self.proxies.get(server).map_or(server, String::as_str)
    }

    /// Sets the delay in each direction, for open connections, too.
    pub(crate) fn set_delay(&self, delay: Duration) {
        self.delay.send_replace(delay);
    }
}

async fn forward(mut client: TcpStream, server: String, delay: watch::Receiver<Duration>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::try_join!(
        copy(from_client, to_server, &delay),
        copy(from_server, to_client, &delay)
    )
    .map(drop)
}

async fn copy(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    delay: &watch::Receiver<Duration>,
) -> io::Result<()> {
    let (sender, mut on_their_way) = mpsc::channel(WINDOW);
    let read = async move {
        loop {
            let mut data = BytesMut::with_capacity(16 * 1024);
            if from.read_buf(&mut data).await? == 0 {
                return Ok(());
            }
            let due = Instant::now() + *delay.borrow();
            sender.send((due, data)).await.map_err(io::Error::other)?;
        }
    };
    let write = async {
        while let Some((due, data)) = on_their_way.recv().await {
            // Even a sleep that is due waits for the timer's next tick.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            to.write_all(&data).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}
