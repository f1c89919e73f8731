//! A minimal HTTP client: one connection, and one request at a time.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};
use unanimo_service_database::servers::TIMEOUT;

pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    /// Connects to a process, and retries until the process listens.
    pub(crate) async fn connect(address: &str) -> Self {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match TcpStream::connect(address).await {
                Ok(stream) => return Self(BufReader::new(stream)),
                Err(error) => assert!(Instant::now() < deadline, "{address}: {error}"),
            }
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Posts an order with its number as the key. Asserts that the response has status 201, and returns its
    /// content.
    pub(crate) async fn post(&mut self, path: &str, number: i64) -> io::Result<Vec<u8>> {
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: shop\r\nx-user: ann\r\nidempotency-key: \"{number}\"\r\ncontent-length: 0\r\n\r\n"
        );
        self.0.write_all(request.as_bytes()).await?;
        let status = self.line().await?;
        let mut length = 0;
        loop {
            let line = self.line().await?;
            if line.is_empty() {
                break;
            }
            if let Some(value) = line.strip_prefix("content-length: ") {
                length = value.parse().map_err(io::Error::other)?;
            }
        }
        let mut content = vec![0; length];
        self.0.read_exact(&mut content).await?;
        assert!(
            status.contains(" 201 "),
            "{status}: {}",
            String::from_utf8_lossy(&content)
        );
        Ok(content)
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.0.read_line(&mut line).await? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(line.trim_end().to_owned()),
        }
    }
}
