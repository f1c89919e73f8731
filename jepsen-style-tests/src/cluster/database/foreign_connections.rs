//! Exhausts the connections of a database server, as other programs may.

use std::any::Any;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::sync::oneshot;
use unanimo_mariadb::mysql_async::Conn;
use unanimo_postgres::tokio_postgres::{self, NoTls};

use super::Product;

/// How long `open` waits for the first refused connection.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Retry delay after a refused connection.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Connections of other programs to a database server, up to the server's connection limit. Dropping this
/// value closes them.
#[derive(Debug)]
pub struct ForeignConnections {
    close: oneshot::Sender<()>,
    running: JoinHandle<(u64, u64)>,
}

impl ForeignConnections {
    /// Starts a thread that keeps opening connections until `close` is called. The thread inherits the
    /// network namespace. Returns once the server has refused a connection.
    pub(super) fn open(product: Product, url: String) -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (close, mut closed) = oneshot::channel();
        let (refuse, is_full) = mpsc::channel();
        let running = thread::spawn(move || {
            runtime.block_on(async {
                let (mut held, mut refused) = (Vec::new(), 0);
                loop {
                    tokio::select! {
                        biased;
                        _ = &mut closed => return (held.len() as u64, refused),
                        connected = connect(product, &url) => match connected {
                            Some(connection) => held.push(connection),
                            None => {
                                refused += 1;
                                // The send fails only after `open`, which waits for the first refusal, has
                                // returned.
                                let _ = refuse.send(());
                                tokio::time::sleep(RETRY_DELAY).await;
                            }
                        },
                    }
                }
            })
        });
        is_full.recv_timeout(TIMEOUT).map_err(std::io::Error::other)?;
        Ok(Self { close, running })
    }

    /// Closes the connections. Returns how many there were, and how many more were refused.
    pub fn close(self) -> (u64, u64) {
        // Sending fails only if the thread has panicked, which `join` reports.
        let _ = self.close.send(());
        match self.running.join() {
            Ok(counts) => counts,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

/// A connection, which is open until it is dropped. None on any error, which counts as a refusal.
async fn connect(product: Product, url: &str) -> Option<Box<dyn Any>> {
    match product {
        Product::Postgres => {
            let (client, connection) = tokio_postgres::connect(url, NoTls).await.ok()?;
            tokio::spawn(connection);
            Some(Box::new(client))
        }
        Product::Mariadb | Product::Mysql => Some(Box::new(Conn::from_url(url).await.ok()?)),
    }
}
