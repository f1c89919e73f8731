//! Connections through `tokio-postgres`.

use std::collections::HashMap;
use std::future::{poll_fn, ready};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{FutureExt as _, TryStreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_postgres::types::Type;
use tokio_postgres::{
    AsyncMessage, Client, Column, Config, NoTls, Row, SimpleQueryMessage, SimpleQueryRow, SimpleQueryStream,
    Statement,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::error_codes::log_loss;

/// Maximum prepared statements of a connection. Without a limit, a service that puts values into the text of
/// its SQL would fill the server's memory.
const MAX_STATEMENTS: usize = 256;

/// How long a dropped connection may take to end its session gracefully. Without this limit the driver would
/// keep the socket open until a pending statement returns, so abandoned sessions would keep their locks, and
/// use up the server's connections.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The server routine that warns of an interrupted wait for the synchronous standbys. The warning has no
/// specific `SQLSTATE`, and its text depends on the server's language.
const STANDBY_WAIT: &str = "SyncRepWaitForLSN";

/// A connection with its prepared statements. Dropping it closes its socket.
pub struct Connection {
    /// The driver's client, for statements that bypass the cache.
    pub client: Client,
    /// Whether a pooler may run the next transaction in another session of the server, which lacks these
    /// statements.
    pub is_pooled: bool,
    /// The number of calls for which `tokio-postgres` may have prepared statements of its own to look up
    /// types.
    type_lookups: AtomicUsize,
    statements: Mutex<HashMap<String, Statement>>,
    /// Signals the drop of this connection to its task.
    _alive: oneshot::Sender<()>,
}

impl Connection {
    /// Logs in, and spawns the task that drives the connection.
    pub async fn open(
        config: &Config,
        tls: Option<MakeRustlsConnect>,
        is_pooled: bool,
    ) -> Result<Self, tokio_postgres::Error> {
        let (client, running) = match tls {
            None => {
                let (client, connection) = config.connect(NoTls).await?;
                (client, drive(connection).boxed())
            }
            Some(tls) => {
                let (client, connection) = config.connect(tls).await?;
                (client, drive(connection).boxed())
            }
        };
        let (alive, dropped) = oneshot::channel();
        tokio::spawn(async move {
            tokio::select! {
                ended = running => if let Err(error) = ended {
                    log_loss(&error);
                },
                () = dropped.then(|_| sleep(CLOSE_TIMEOUT)) => {}
            }
        });
        Ok(Self {
            client,
            is_pooled,
            type_lookups: AtomicUsize::new(0),
            statements: Mutex::default(),
            _alive: alive,
        })
    }

    /// Runs statements without parameters, and returns their rows. The simple protocol prepares nothing, so
    /// it works through PgBouncer.
    pub async fn rows(&self, sql: &str) -> Result<Vec<SimpleQueryRow>, tokio_postgres::Error> {
        read_rows(self.client.simple_query_raw(sql).await).await
    }

    /// Like [`rows`](Self::rows), but sends the statements before it returns. The driver queues a request in
    /// its first poll, and waits for nothing.
    pub(super) fn send(
        &self,
        sql: &str,
    ) -> impl Future<Output = Result<Vec<SimpleQueryRow>, tokio_postgres::Error>> + use<> {
        let Some(sent) = self.client.simple_query_raw(sql).now_or_never() else {
            unreachable!("the driver's queue of requests is unbounded");
        };
        read_rows(sent)
    }

    /// Prepares a statement once for each connection. Through a pooler it is prepared for each use, and
    /// closed in the same session when it is dropped.
    pub async fn prepare_cached(&self, sql: &str) -> Result<Statement, tokio_postgres::Error> {
        let known = self.statements().get(sql).cloned();
        if let Some(statement) = known {
            return Ok(statement);
        }
        if self.is_pooled {
            // Counted in advance, because this future may be dropped during a lookup.
            self.expect_lookup_of_types();
            let statement = self.client.prepare(sql).await?;
            if has_only_common_types(&statement) {
                self.type_lookups.fetch_sub(1, Ordering::Relaxed);
            }
            return Ok(statement);
        }
        let statement = self.client.prepare(sql).await?;
        let mut statements = self.statements();
        if statements.len() >= MAX_STATEMENTS {
            statements.clear();
        }
        statements.insert(sql.to_owned(), statement.clone());
        Ok(statement)
    }

    /// Removes a statement that has failed from the cache, because one of its tables or types may have
    /// changed.
    pub fn forget(&self, sql: &str) {
        self.statements().remove(sql);
        self.client.clear_type_cache();
    }

    /// Empties the caches of statements and types, which a migration may have outdated.
    pub fn forget_all(&self) {
        self.statements().clear();
        self.client.clear_type_cache();
    }

    /// Records a possible type lookup: an operation uses the client directly, or prepares a statement.
    pub fn expect_lookup_of_types(&self) {
        self.type_lookups.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the connection must be discarded: it is closed, or the client has prepared statements for type
    /// lookups that the pooler's next session may lack.
    pub fn must_be_discarded(&self) -> bool {
        self.client.is_closed() || self.is_pooled && self.type_lookups.load(Ordering::Relaxed) > 0
    }

    fn statements(&self) -> MutexGuard<'_, HashMap<String, Statement>> {
        self.statements.lock()
    }
}

async fn read_rows(
    sent: Result<SimpleQueryStream, tokio_postgres::Error>,
) -> Result<Vec<SimpleQueryRow>, tokio_postgres::Error> {
    let rows = sent?.try_filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => ready(Ok(Some(row))),
        _ => ready(Ok(None)),
    });
    rows.try_collect().await
}

/// Runs the IO of a connection. Closes the connection if a commit's wait for the synchronous standbys is
/// cancelled: the server then warns and reports success, although a failover would lose the commit. The
/// warning precedes the reply, so the caller gets an unknown outcome instead.
async fn drive(
    mut connection: tokio_postgres::Connection<
        impl AsyncRead + AsyncWrite + Unpin,
        impl AsyncRead + AsyncWrite + Unpin,
    >,
) -> Result<(), tokio_postgres::Error> {
    while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
        let AsyncMessage::Notice(notice) = message? else {
            continue;
        };
        let (severity, text) = (notice.severity(), notice.message());
        if notice.routine() == Some(STANDBY_WAIT) {
            tracing::warn!(
                error = text,
                "commit not confirmed by the synchronous standbys; treating its outcome as unknown: see pg_stat_replication"
            );
            break;
        }
        tracing::info!(target: "tokio_postgres::connection", "{severity}: {text}");
    }
    Ok(())
}

/// Whether the client knows all types of a statement without a query.
fn has_only_common_types(statement: &Statement) -> bool {
    let columns = statement.columns().iter().map(Column::type_);
    let mut types = statement.params().iter().chain(columns);
    types.all(|one| Type::from_oid(one.oid()).is_some())
}

/// A column of a row from [`Connection::rows`], empty if it is null.
pub fn column(row: Option<&SimpleQueryRow>, index: usize) -> &str {
    row.and_then(|row| row.try_get(index).ok().flatten())
        .unwrap_or_default()
}

/// The result of a query.
pub type Rows = Result<Vec<Row>, tokio_postgres::Error>;
