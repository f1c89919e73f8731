//! A proxy that lets a test watch, delay or change the frames of a connection.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use unanimo_harness::RabbitMqServer;
use unanimo_messages_rabbitmq::RabbitMqOptions;

pub(crate) struct Proxy {
    listener: TcpListener,
    server: String,
    /// Options that connect through the proxy.
    pub(crate) options: RabbitMqOptions,
}

impl Proxy {
    pub(crate) async fn bind(server: &RabbitMqServer) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri: lapin::uri::AMQPUri = server.url().parse().unwrap();
        let address = format!("{}:{}", uri.authority.host, uri.authority.port);
        let url = server
            .url()
            .replace(&address, &listener.local_addr().unwrap().to_string());
        Self {
            listener,
            server: address,
            // The proxy forwards only one connection, so that one must outlast a stalled disk.
            options: RabbitMqOptions::new(format!("{url}?connection_timeout=60000")),
        }
    }

    /// Forwards one connection until it is closed. Each chunk, in either direction, passes through `filter`.
    pub(crate) async fn forward(&self, filter: impl AsyncFnMut(&mut [u8])) {
        self.forward_from(&mut self.accept().await, filter).await;
    }

    pub(crate) async fn accept(&self) -> TcpStream {
        self.listener.accept().await.unwrap().0
    }

    /// As [`forward`](Self::forward), for an accepted connection.
    pub(crate) async fn forward_from(&self, client: &mut TcpStream, mut filter: impl AsyncFnMut(&mut [u8])) {
        let mut server = TcpStream::connect(&self.server).await.unwrap();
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

/// The position of the first occurrence of `part`.
pub(crate) fn find(chunk: &[u8], part: &[u8]) -> Option<usize> {
    chunk.windows(part.len()).position(|window| window == part)
}
