//! Schedules the searches for expired holds: periodically, and after a refusal that such holds may have
//! caused. Releases of expired holds take priority over waiting customers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};
use unanimo_core::{HoldId, ParticipantId, Reason};

use super::call_batcher::CallBatcher;
use super::expired_holds::{ExpiredHolds, HoldSearch, may_be_due_to_holds};
use crate::ResourceError;

/// The expiry of holds in one process. Off until the service enables holds.
pub struct HoldExpiry {
    participant: ParticipantId,
    enabled: OnceCell<()>,
    expired_holds: ExpiredHolds,
    /// The searches that follow refusals.
    searches: CallBatcher<HoldSearch>,
    /// One permit for each connection of the pool for holds.
    customers: Semaphore,
    operation_timeout: Duration,
    interval: Duration,
}

impl HoldExpiry {
    /// `connections` is the size of the pool for holds, and releasing expired holds uses up to half of it.
    /// Callers of the service wait for at most `operation_timeout`.
    pub fn new(
        participant: ParticipantId,
        connections: usize,
        operation_timeout: Duration,
        interval: Duration,
    ) -> Self {
        Self {
            participant,
            enabled: OnceCell::new(),
            expired_holds: ExpiredHolds::new(connections, operation_timeout),
            searches: CallBatcher::default(),
            customers: Semaphore::new(connections),
            operation_timeout,
            interval,
        }
    }

    /// Enables holds. Runs `start` unless an earlier call has succeeded.
    ///
    /// # Errors
    ///
    /// The error of `start`.
    pub async fn enable(
        &self,
        start: impl Future<Output = Result<(), ResourceError>>,
    ) -> Result<(), ResourceError> {
        self.enabled.get_or_try_init(|| start).await.copied()
    }

    /// Whether the service has enabled holds. If so, their table exists.
    pub fn is_enabled(&self) -> bool {
        self.enabled.initialized()
    }

    /// Admits customers' calls to the pool for holds, in arrival order. They wait here, so that the release
    /// of an expired hold does not queue behind them in the pool. The caller keeps the permit until it has
    /// released its connection.
    ///
    /// # Errors
    ///
    /// Timeout: earlier calls have occupied all connections throughout `within`.
    pub async fn admit_customer(&self, within: Duration) -> Result<SemaphorePermit<'_>, ResourceError> {
        let acquired = timeout(within, self.customers.acquire()).await;
        let exhausted = || ResourceError::unavailable("the connection pool for holds is exhausted");
        acquired.ok().and_then(Result::ok).ok_or_else(exhausted)
    }

    /// Runs `search` periodically, until the database is dropped. `expiry` returns the database's instance of
    /// this type.
    pub async fn keep_searching<T, S>(
        database: Weak<T>,
        expiry: fn(&T) -> &Self,
        search: impl Fn(Arc<T>) -> S,
    ) where
        S: Future<Output = Result<HoldSearch, ResourceError>>,
    {
        let settings = |database: Arc<T>| (expiry(&database).participant.clone(), expiry(&database).interval);
        let Some((participant, interval)) = database.upgrade().map(settings) else {
            return;
        };
        loop {
            sleep(interval).await;
            let Some(database) = database.upgrade() else {
                return;
            };
            if expiry(&database).expired_holds.is_abandoned(&database).await {
                continue;
            }
            if let Err(error) = search(database).await {
                tracing::warn!(%participant, %error, "cannot search for expired holds; retrying");
            }
        }
    }

    /// Calls `release` for each expired hold. `find` returns the oldest holds, up to a limit. Searches are
    /// serialized, so that a later search does not repeat the work of an earlier one.
    ///
    /// # Errors
    ///
    /// The error of `find`. Errors of `release` are logged, and a later search retries these holds.
    pub async fn search<F, R>(
        &self,
        find: impl Fn(usize) -> F,
        release: impl Fn(HoldId) -> R,
    ) -> Result<HoldSearch, ResourceError>
    where
        F: Future<Output = Result<Vec<HoldId>, ResourceError>>,
        R: Future<Output = Result<bool, ResourceError>> + Send + 'static,
    {
        self.expired_holds.release(&self.participant, find, release).await
    }

    /// Runs `search` after a refusal with this reason. None if expired holds cannot have caused the refusal.
    /// Otherwise a retry may succeed, because this process or another one may have released holds. Concurrent
    /// refusals share a search.
    pub async fn make_room(
        &self,
        reason: &Reason,
        search: impl Future<Output = Result<HoldSearch, ResourceError>>,
    ) -> Option<HoldSearch> {
        if !self.is_enabled() || !may_be_due_to_holds(reason) {
            return None;
        }
        match timeout(self.operation_timeout, self.searches.run(search)).await {
            Ok(Ok(search)) => Some(search),
            Ok(Err(_)) | Err(_) => Some(HoldSearch::Incomplete),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_refusals_share_a_slow_search() {
        let (second, begun) = (Duration::from_secs(1), Instant::now());
        let expiry = HoldExpiry::new("stock".parse().unwrap(), 4, 10 * second, second);
        expiry.enable(ready(Ok(()))).await.unwrap();
        let find = async |_| {
            sleep(second).await;
            Ok(Vec::new())
        };
        let sold_out = Reason::from("sold out");
        let refuse = |_| expiry.make_room(&sold_out, expiry.search(find, |_| ready(Ok(true))));
        assert_eq!(
            join_all((0..20).map(refuse)).await,
            [Some(HoldSearch::Complete); 20]
        );
        assert_eq!(begun.elapsed(), 2 * second);
    }
}
