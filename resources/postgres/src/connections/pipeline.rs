//! Pipelining: when a pool is exhausted, a statement is sent on a busy connection instead of waiting for an idle one.
//!
//! Decisions arrive in bursts that exceed the pool. Pipelined statements share a write to the socket, and the server runs them without a
//! round trip in between. Only for single statements that wait for no lock, because a statement delays those behind it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::failure::is_read_only;
use super::pool::Lease;
use super::sql::Sql;

/// Maximum statements of a pipeline. Each may need its own forced write, and the last one waits for all of them.
const MAX_DEPTH: usize = 8;

/// How long a pipeline accepts statements. Prevents later statements from queueing on a hung connection.
const MAX_AGE: Duration = Duration::from_millis(10);

/// The pipelines of a pool that accept statements.
#[derive(Default)]
pub(crate) struct Pipelines(Mutex<Vec<OpenPipeline>>);

struct OpenPipeline {
    pipeline: Weak<Pipeline>,
    since: Instant,
    depth: usize,
}

/// A connection that several statements share. It returns to the pool when the last handle is dropped, unless a reply is outstanding or the
/// server is a standby.
pub(crate) struct Pipeline {
    /// None only during the drop.
    lease: Option<Lease<Sql>>,
    unanswered: AtomicUsize,
    is_standby: AtomicBool,
}

impl Pipelines {
    /// Begins a pipeline on this connection.
    pub(crate) fn open(&self, lease: Lease<Sql>) -> Arc<Pipeline> {
        // A pooler may give the session to another client after the first reply.
        let is_shared = !lease.is_pooled;
        let pipeline = Arc::new(Pipeline {
            lease: Some(lease),
            unanswered: AtomicUsize::new(0),
            is_standby: AtomicBool::new(false),
        });
        if is_shared {
            self.lock_and_purge().push(OpenPipeline {
                pipeline: Arc::downgrade(&pipeline),
                since: Instant::now(),
                depth: 1,
            });
        }
        pipeline
    }

    /// The shortest pipeline that accepts another statement.
    pub(crate) fn join(&self) -> Option<Arc<Pipeline>> {
        let mut accepting = self.lock_and_purge();
        let shortest = accepting.iter_mut().min_by_key(|open| open.depth)?;
        shortest.depth += 1;
        shortest.pipeline.upgrade()
    }

    fn lock_and_purge(&self) -> MutexGuard<'_, Vec<OpenPipeline>> {
        let now = Instant::now();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|open| {
            open.pipeline.strong_count() > 0 && open.depth < MAX_DEPTH && now < open.since + MAX_AGE
        });
        all
    }
}

impl Pipeline {
    /// Runs a statement in autocommit mode. Its failure does not affect the other statements.
    pub(crate) async fn execute(&self, statement: &str) -> Result<(), tokio_postgres::Error> {
        let Some(lease) = &self.lease else {
            unreachable!("only the drop takes the lease");
        };
        self.unanswered.fetch_add(1, Ordering::Relaxed);
        let executed = lease.connection.connection.client.batch_execute(statement).await;
        self.unanswered.fetch_sub(1, Ordering::Relaxed);
        if executed.as_ref().is_err_and(is_read_only) {
            self.is_standby.store(true, Ordering::Relaxed);
        }
        executed
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        if let (Some(lease), 0, false) = (
            self.lease.take(),
            *self.unanswered.get_mut(),
            *self.is_standby.get_mut(),
        ) {
            lease.release();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use local_processes::PostgresServer;
    use tokio::time::{advance, pause, resume};

    use super::*;
    use crate::connections::driver::Driver as _;
    use crate::connections::pool::Pool;
    use crate::connections::sql::TokioPostgres;
    use crate::connections::target::Target;

    fn start(folder: &tempfile::TempDir) -> (PostgresServer, Pool<TokioPostgres>) {
        let server = PostgresServer::start(&folder.path().join("server"), &[]).unwrap();
        let url = format!("{}?connect_timeout=60", server.url("postgres"));
        let target = Target::new(url.parse().unwrap(), None, None);
        (server, Pool::new(TokioPostgres::new(None).unwrap(), target, 3))
    }

    async fn take(pool: &Pool<TokioPostgres>) -> Lease<Sql> {
        pool.take(Duration::from_secs(60)).await.ok().unwrap()
    }

    #[tokio::test]
    async fn a_connection_is_reused_only_after_all_replies() {
        let folder = tempfile::tempdir().unwrap();
        let (_server, pool) = start(&folder);
        let (pipelines, lease) = (Pipelines::default(), take(&pool).await);
        pause();
        let (first, second) = (pipelines.open(lease), pipelines.join().unwrap());
        resume();
        let (failed, next) = tokio::join!(first.execute("commit prepared 'none'"), second.execute("select"));
        failed.unwrap_err();
        next.unwrap();
        drop((first, second));

        let lease = take(&pool).await;
        assert!(!lease.is_new);
        let abandoned = pipelines.open(lease);
        assert!(abandoned.execute("select").now_or_never().is_none());
        drop(abandoned);
        assert!(take(&pool).await.is_new);
    }

    #[tokio::test]
    async fn a_free_connection_or_a_waiting_call_rules_out_pipelining() {
        let folder = tempfile::tempdir().unwrap();
        let (_server, pool) = start(&folder);
        let _two = (take(&pool).await, take(&pool).await);
        assert!(!pool.is_exhausted_without_waiters());
        let _last = take(&pool).await;
        let mut waiting = Box::pin(take(&pool));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(!pool.is_exhausted_without_waiters());
        drop(waiting);
        assert!(pool.is_exhausted_without_waiters());
    }

    #[tokio::test]
    async fn full_old_and_pooled_pipelines_accept_no_statement() {
        let folder = tempfile::tempdir().unwrap();
        let (_server, pool) = start(&folder);
        let (full, old, mut pooled) = (take(&pool).await, take(&pool).await, take(&pool).await);
        let pipelines = Pipelines::default();
        pause();
        let _full = pipelines.open(full);
        assert_eq!((0..100).filter_map(|_| pipelines.join()).count(), MAX_DEPTH - 1);

        let _old = pipelines.open(old);
        assert!(pipelines.join().is_some());
        advance(MAX_AGE).await;
        assert!(pipelines.join().is_none());

        pooled.is_pooled = true;
        let _pooled = pipelines.open(pooled);
        assert!(pipelines.join().is_none());
    }
}
