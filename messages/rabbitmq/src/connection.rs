//! A connection that is closed when it is dropped.
//!
//! The client closes a connection only after all its channels, and a cancelled or failed call can leak a
//! channel. With a consumer on that channel, the server would deliver messages that are never acknowledged.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lapin::protocol::constants::REPLY_SUCCESS;
use lapin::{Channel, Consumer};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use unanimo_messages::broker::Failure;

use crate::failure;

/// Timeout of the reply to a close. The client stops its heartbeat when it begins to close, so it would wait
/// forever for a frozen server.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Connection {
    connection: Arc<lapin::Connection>,
    consumer: Option<Consumer>,
    /// Aborts the socket.
    abort: CancellationToken,
    runtime: Handle,
    major_version: u32,
    /// Whether a channel could not be opened, so that the connection must be replaced.
    is_broken: AtomicBool,
}

impl Connection {
    pub(crate) fn new(connection: lapin::Connection, abort: CancellationToken, major_version: u32) -> Self {
        Self {
            connection: Arc::new(connection),
            consumer: None,
            abort,
            runtime: Handle::current(),
            major_version,
            is_broken: AtomicBool::new(false),
        }
    }

    /// The major version of the server.
    pub(crate) fn major_version(&self) -> u32 {
        self.major_version
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.status().connected() && !self.is_broken.load(Ordering::Relaxed)
    }

    /// Opens a channel. An error here is never the fault of the current message or queue: the client stores
    /// the error with which the server closed a channel, and returns that error again whenever it reuses the
    /// channel's id.
    pub(crate) async fn channel(&self) -> Result<Channel, Failure> {
        self.create_channel().await.map_err(|error| self.give_up(&error))
    }

    /// Makes the next caller replace the connection.
    pub(crate) fn give_up(&self, error: &lapin::Error) -> Failure {
        self.is_broken.store(true, Ordering::Relaxed);
        failure::of_connection(error)
    }

    /// Keeps the consumer until the connection is closed. Dropping it earlier would send `basic.cancel`,
    /// which activates the queue's next consumer without requeuing the unacknowledged messages. Later
    /// messages would overtake them.
    pub(crate) fn keep(&mut self, consumer: Consumer) {
        self.consumer = Some(consumer);
    }

    /// Closes the connection, and waits up to [`CLOSE_TIMEOUT`] for the server's reply.
    pub(crate) fn close(&self) -> impl Future<Output = ()> + use<> {
        let (connection, consumer) = (Arc::clone(&self.connection), self.consumer.clone());
        async move {
            // Fails if the connection is already closed or lost.
            let _ = timeout(CLOSE_TIMEOUT, connection.close(REPLY_SUCCESS, "OK".into())).await;
            drop(consumer);
        }
    }
}

impl Deref for Connection {
    type Target = lapin::Connection;

    fn deref(&self) -> &Self::Target {
        &self.connection
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let (closing, abort) = (self.close(), self.abort.clone());
        self.runtime.spawn(async move {
            closing.await;
            // Gives an earlier close time to finish, then aborts the socket: without a reply to the close,
            // the client would keep its thread and its socket forever.
            sleep(CLOSE_TIMEOUT).await;
            abort.cancel();
        });
    }
}
