//! A database whose client process crashes after a number of calls.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::Notify;
use unanimo_messages::{BoxError, Connection, Database, Dialect, Row, Sql, Value};
use unanimo_service_database::session::{Service, Session};

/// Clones belong to the same process.
#[derive(Clone)]
pub(crate) struct CrashingDatabase {
    database: Service,
    limit: Arc<CallLimit>,
}

/// Counts the calls of a process, and stops it at the last one.
struct CallLimit {
    calls: AtomicU32,
    logins: AtomicU32,
    /// The number of the last call. The server executes it, but the process never receives the answer.
    last: u32,
    over: Notify,
}

impl CallLimit {
    async fn count_call(&self) {
        if self.calls.fetch_add(1, Ordering::Relaxed) + 1 >= self.last {
            self.over.notify_one();
            pending::<()>().await;
        }
    }
}

impl CrashingDatabase {
    pub(crate) fn new(database: &Service, last: u32) -> Self {
        Self {
            database: database.clone(),
            limit: Arc::new(CallLimit {
                calls: AtomicU32::new(0),
                logins: AtomicU32::new(0),
                last,
                over: Notify::new(),
            }),
        }
    }

    pub(crate) fn calls(&self) -> u32 {
        self.limit.calls.load(Ordering::Relaxed)
    }

    pub(crate) fn logins(&self) -> u32 {
        self.limit.logins.load(Ordering::Relaxed)
    }

    /// Waits until the process has made its last call, and can be killed.
    pub(crate) async fn end(&self) {
        self.limit.over.notified().await;
    }
}

impl Database for CrashingDatabase {
    type Connection = CrashingSession;

    async fn connect(&self) -> Result<CrashingSession, BoxError> {
        let session = self.database.connect().await?;
        self.limit.logins.fetch_add(1, Ordering::Relaxed);
        self.limit.count_call().await;
        let limit = Arc::clone(&self.limit);
        Ok(CrashingSession { session, limit })
    }
}

pub(crate) struct CrashingSession {
    session: Session,
    limit: Arc<CallLimit>,
}

impl CrashingSession {
    /// Runs statements without parameters.
    pub(crate) async fn run(&mut self, statements: &str) -> Result<(), BoxError> {
        let done = self.session.run(statements).await;
        self.limit.count_call().await;
        done
    }
}

impl Sql for CrashingSession {
    fn dialect(&self) -> Dialect {
        self.session.dialect()
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        let done = self.session.execute(statement, values).await;
        self.limit.count_call().await;
        done
    }
}

impl Connection for CrashingSession {
    fn owns_session(&self) -> bool {
        self.session.owns_session()
    }

    async fn query(&mut self, query: &'static str, values: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        let found = self.session.query(query, values).await;
        self.limit.count_call().await;
        found
    }

    async fn execute_all(&mut self, statements: &[(&'static str, &[Value<'_>])]) -> Result<(), BoxError> {
        let done = self.session.execute_all(statements).await;
        self.limit.count_call().await;
        done
    }

    async fn reset_session(&mut self) -> Result<bool, BoxError> {
        self.session.reset_session().await
    }

    async fn begin(&mut self) -> Result<(), BoxError> {
        let done = self.session.begin().await;
        self.limit.count_call().await;
        done
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        let done = self.session.commit().await;
        self.limit.count_call().await;
        done
    }
}
