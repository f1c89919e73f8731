//! Statements that share the round trip of the driver's next request, such as a `begin` before an operation's first statement.
//!
//! After an error in the extended protocol the server discards all messages until a `Sync`. A prelude has no `Sync`, so the request runs
//! only if the whole prelude has succeeded. `tokio-postgres` ends each of its requests with a `Sync`, so a wrapper of its [`stream`]
//! inserts the prelude, and removes the prelude's replies.

mod connector;
mod framing;
mod piggyback;
mod stream;

use std::io;

use bytes::{BufMut as _, BytesMut};
use postgres_protocol::IsNull;
use postgres_protocol::message::frontend;
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::error::SqlState;

pub(crate) use connector::PreludeConnector;
pub(crate) use piggyback::PiggybackQueue;

/// The name of the unnamed portal, and of the unnamed statement.
const UNNAMED: &str = "";

/// The value that the statements of a prelude have returned, if any, or their error.
pub(crate) type PreludeResult = Result<Option<String>, SqlState>;

/// Statements that return at most one value in all, encoded for the server. The last ones have to run in a transaction block that they
/// leave open.
#[derive(Default)]
pub(crate) struct Prelude {
    messages: BytesMut,
    piggybacks: Option<PiggybackQueue>,
}

impl Prelude {
    /// Prepares a statement in the session. Unlike SQL's `PREPARE`, it accepts `begin`.
    pub(crate) fn prepare(&mut self, name: &str, sql: &str) -> io::Result<()> {
        frontend::parse(name, sql, [], &mut self.messages)
    }

    /// Executes a prepared statement, with parameters in the text format.
    pub(crate) fn execute(&mut self, name: &str, parameters: &[&str]) -> io::Result<()> {
        let write = |parameter: &&str, out: &mut BytesMut| {
            out.put_slice(parameter.as_bytes());
            Ok(IsNull::No)
        };
        frontend::bind(UNNAMED, name, [], parameters, write, [], &mut self.messages)
            .map_err(|_| io::Error::other(format!("cannot encode the parameters of {name}")))?;
        frontend::execute(UNNAMED, 0, &mut self.messages)
    }

    /// Lets a statement from this queue precede the prelude.
    pub(crate) fn carrying(self, queue: &PiggybackQueue) -> Self {
        Self {
            piggybacks: Some(queue.clone()),
            ..self
        }
    }
}

/// A prelude that waits for the driver's next request.
struct QueuedPrelude {
    prelude: Prelude,
    result: oneshot::Sender<PreludeResult>,
}

/// Queues the preludes of one connection.
#[doc(hidden)]
#[derive(Clone)]
pub struct PreludeSender(mpsc::UnboundedSender<QueuedPrelude>);

impl PreludeSender {
    /// Queues a prelude, and returns the receiver of its result, which fails if the connection is lost.
    ///
    /// The connection must have no earlier prelude, and no unanswered request other than the `Close` of a dropped statement.
    pub(crate) fn send(&self, mut prelude: Prelude) -> io::Result<oneshot::Receiver<PreludeResult>> {
        let (result, receiver) = oneshot::channel();
        // Its reply marks the end of the prelude. A `CommandComplete` would not, because a cancel request can still fail the statement.
        frontend::close(b'P', UNNAMED, &mut prelude.messages)?;
        // The receiver reports a lost connection.
        let _ = self.0.send(QueuedPrelude { prelude, result });
        Ok(receiver)
    }
}
