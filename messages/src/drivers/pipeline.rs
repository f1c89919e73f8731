//! Pipelining for PostgreSQL: a statement whose reply is read by the connection's next call.

use std::sync::Arc;
use std::task::Poll;

use futures::future::{BoxFuture, try_join};
use futures::poll;
use tokio::sync::Mutex;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Error, Statement};
use unanimo_postgres::Sql as Branch;

use crate::sql::Value;

/// The pending reply to at most one statement. Every call of the connection has to go through here, because after a failed statement the
/// server answers `COMMIT` with a rollback, and without an error.
#[derive(Default)]
pub(super) struct Pipeline(Mutex<Option<BoxFuture<'static, Result<u64, Error>>>>);

impl Pipeline {
    /// Sends a statement without waiting for its reply. First waits for the reply to the previous statement.
    pub(super) async fn push(
        &mut self,
        connection: &Arc<Branch>,
        statement: Statement,
        values: &[Value<'_>],
    ) -> Result<(), Error> {
        self.flush().await?;
        let connection = Arc::clone(connection);
        let values: Vec<_> = values.iter().map(owned).collect();
        let mut reply: BoxFuture<'static, _> = Box::pin(async move {
            let parameters: Vec<_> = values.iter().map(|value| &**value as _).collect();
            connection.client().execute(&statement, &parameters).await
        });
        // The client queues a prepared statement when its future is first polled, so this poll orders it before later statements.
        match poll!(&mut reply) {
            Poll::Ready(changed) => drop(changed?),
            Poll::Pending => *self.0.get_mut() = Some(reply),
        }
        Ok(())
    }

    /// Waits for the pending reply, and returns its error. Cancel-safe.
    pub(super) async fn flush(&self) -> Result<(), Error> {
        let mut pending = self.0.lock().await;
        let Some(reply) = pending.as_mut() else {
            return Ok(());
        };
        let changed = reply.await;
        *pending = None;
        changed.map(drop)
    }

    /// Sends `end`, which ends the transaction, without waiting for the pending reply. If both fail, returns the pending statement's error.
    pub(super) async fn end_with<T>(&self, end: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let ((), result) = try_join(self.flush(), async { Ok(end.await) }).await?;
        result
    }

    pub(super) fn is_empty(&mut self) -> bool {
        self.0.get_mut().is_none()
    }
}

fn owned(value: &Value<'_>) -> Box<dyn ToSql + Send + Sync> {
    match *value {
        Value::Text(text) => Box::new(text.to_owned()),
        Value::OptionalText(text) => Box::new(text.map(str::to_owned)),
        Value::Bytes(bytes) => Box::new(bytes.to_vec()),
        Value::Integer(integer) => Box::new(integer),
    }
}
