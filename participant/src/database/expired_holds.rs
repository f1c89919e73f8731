//! Releases expired holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use unanimo_core::{Cause, HoldId, ParticipantId, Reason};
use unanimo_trace::LogLimiter;

use crate::ResourceError;

/// Maximum number of holds that one query returns, besides those whose release has failed.
const PAGE: usize = 10_000;

/// Retry budget: the number of failed retries after which a search skips the rest of a page. Refusals wait
/// for the search, and the releases of thousands of holds may fail each time, as after an incompatible change
/// of their operation.
const MAX_FAILED_RETRIES: usize = 8;

/// The attempts of a process to release expired holds. Each attempt is a separate task, so that a hanging
/// release delays the other releases only briefly.
pub(super) struct ExpiredHolds {
    /// The last attempt to release each hold, unless it is known to have succeeded. Locked during a search.
    attempts: Mutex<BTreeMap<HoldId, ExpiryTask>>,
    /// Maximum number of concurrent attempts.
    parallel: usize,
    /// How long a search waits for the first attempt that hangs. The wait halves with each further attempt
    /// that hangs, so the total stays below twice this duration.
    wait: Duration,
    failures: Arc<LogLimiter>,
}

/// The outcome of a search for expired holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldSearch {
    /// No expired hold is left.
    Complete,
    /// Expired holds may be left: the release of one has failed or continues, or the search itself has
    /// failed.
    Incomplete,
}

impl HoldSearch {
    /// The reason to report for a refusal that follows this search. If an expired hold may have caused the
    /// refusal, the service is only busy, because a retry may succeed.
    pub fn refusal(self, reason: Reason) -> Reason {
        match self {
            Self::Incomplete if may_be_due_to_holds(&reason) => Reason::busy(reason),
            Self::Complete | Self::Incomplete => reason,
        }
    }
}

/// The No of a `reserve` whose changes may be committed. It is a defect, but final for its key, because each
/// further run would commit again.
pub fn stray_commit() -> Reason {
    Reason::new(
        Cause::Refused,
        "the operation ended its SQL transaction itself (COMMIT, ROLLBACK, or a statement that commits, such as CREATE TABLE), or \
         continued after a deadlock; its committed changes are not rolled back",
    )
}

/// Whether a `reserve` with this No may succeed once expired holds are released, and may run again.
pub(super) fn may_be_due_to_holds(reason: &Reason) -> bool {
    reason.cause() == Cause::Refused && *reason != stray_commit()
}

struct ExpiryTask {
    begun: Instant,
    task: AbortHandle,
}

impl ExpiryTask {
    fn is_running(&self) -> bool {
        !self.task.is_finished()
    }
}

impl ExpiredHolds {
    pub(super) fn new(connections: usize, operation_timeout: Duration) -> Self {
        // At least one slot for retries, and one for first attempts.
        let half = (connections / 2).max(2);
        Self {
            attempts: Mutex::default(),
            // Leaves a connection for callers.
            parallel: half.min(connections.saturating_sub(1)).max(1),
            wait: operation_timeout / 2,
            failures: Arc::default(),
        }
    }

    /// Whether this reference and running attempts are the only users of the database. If so, the caller must
    /// not start further attempts, which would keep the database open forever.
    pub(super) async fn is_abandoned<T>(&self, database: &Arc<T>) -> bool {
        let running = running(&*self.attempts.lock().await);
        Arc::strong_count(database) <= 1 + running
    }

    /// Releases the holds that `find` returns, page by page, until none is left or a page makes no progress.
    pub(super) async fn release<F, R>(
        &self,
        participant: &ParticipantId,
        find: impl Fn(usize) -> F,
        release: impl Fn(HoldId) -> R,
    ) -> Result<HoldSearch, ResourceError>
    where
        F: Future<Output = Result<Vec<HoldId>, ResourceError>>,
        R: Future<Output = Result<bool, ResourceError>> + Send + 'static,
    {
        let mut attempts = self.attempts.lock().await;
        loop {
            let limit = PAGE + attempts.len();
            let page = find(limit).await?;
            let is_last = page.len() < limit;
            let released = self
                .release_page(participant, &mut attempts, page, &release)
                .await;
            if is_last || released == 0 {
                return Ok(match attempts.is_empty() {
                    true => HoldSearch::Complete,
                    false => HoldSearch::Incomplete,
                });
            }
        }
    }

    /// Starts an attempt for each hold, as long as slots and the retry budget last. Returns how many have
    /// succeeded.
    async fn release_page<R>(
        &self,
        participant: &ParticipantId,
        attempts: &mut BTreeMap<HoldId, ExpiryTask>,
        mut expired: Vec<HoldId>,
        release: &impl Fn(HoldId) -> R,
    ) -> usize
    where
        R: Future<Output = Result<bool, ResourceError>> + Send + 'static,
    {
        {
            let found: BTreeSet<&HoldId> = expired.iter().collect();
            attempts.retain(|hold, attempt| attempt.is_running() || found.contains(hold));
        }
        // Holds whose release has failed come last, least recently tried first, because some may hang every
        // time.
        expired.sort_by_cached_key(|hold| attempts.get(hold).map(|attempt| attempt.begun));
        let (mut wait, mut released, mut failed_retries) = (self.wait, 0, 0);
        // The running attempts are listed separately, because thousands of attempts may have failed.
        let mut tasks: Vec<AbortHandle> = attempts.values().map(|attempt| attempt.task.clone()).collect();
        for hold in expired {
            let earlier = attempts.get(&hold);
            if earlier.is_some_and(ExpiryTask::is_running) {
                continue;
            }
            let is_retry = earlier.is_some();
            // Retries leave one slot free for first attempts, unless there is only one slot.
            let headroom = usize::from(is_retry && self.parallel > 1);
            tasks.retain(|task| !task.is_finished());
            if tasks.len() + headroom >= self.parallel || failed_retries == MAX_FAILED_RETRIES {
                break;
            }
            let failures = Arc::clone(&self.failures);
            let releasing = await_release(participant.clone(), hold.clone(), release(hold.clone()), failures);
            let begun = Instant::now();
            let releasing = tokio::spawn(releasing);
            let task = releasing.abort_handle();
            tasks.push(task.clone());
            // Inserted before the wait, because this future may be dropped meanwhile.
            attempts.insert(hold.clone(), ExpiryTask { begun, task });
            match timeout(wait, releasing).await {
                Ok(Ok(true)) => {
                    attempts.remove(&hold);
                    released += 1;
                }
                // The attempt has failed or panicked.
                Ok(_) => failed_retries += usize::from(is_retry),
                // The attempt continues in the background.
                Err(_) => wait /= 2,
            }
        }
        released
    }
}

fn running(attempts: &BTreeMap<HoldId, ExpiryTask>) -> usize {
    attempts.values().filter(|attempt| attempt.is_running()).count()
}

/// Returns whether the release has succeeded, and logs its error.
async fn await_release(
    participant: ParticipantId,
    hold: HoldId,
    releasing: impl Future<Output = Result<bool, ResourceError>>,
    failures: Arc<LogLimiter>,
) -> bool {
    let Err(error) = releasing.await else { return true };
    if let Some(omitted) = failures.admit() {
        tracing::warn!(%participant, %hold, %error, omitted, "cannot release an expired hold; retrying");
    }
    false
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::future::ready;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::time::sleep;

    use super::*;

    const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);
    /// How long a hanging release takes.
    const HANG_TIME: Duration = Duration::from_secs(30);

    /// The expired holds in a database. The name of a hold determines whether its release hangs, fails, fails
    /// once or succeeds.
    #[derive(Clone, Default)]
    struct Database {
        holds: Arc<parking_lot::Mutex<Vec<HoldId>>>,
        has_failed: Arc<AtomicBool>,
    }

    impl Database {
        fn add(&self, hold: &str) {
            self.holds.lock().push(HoldId::new(hold).unwrap());
        }

        fn has(&self, hold: &str) -> bool {
            self.holds.lock().iter().any(|one| one.as_str() == hold)
        }

        /// Returns the number of attempts.
        async fn release_all(&self, expired: &ExpiredHolds) -> usize {
            let attempts = Cell::new(0);
            let participant = ParticipantId::new("stock").unwrap();
            let find = |limit| {
                let holds = self.holds.lock();
                ready(Ok(holds.iter().take(limit).cloned().collect()))
            };
            let release = |hold: HoldId| {
                attempts.set(attempts.get() + 1);
                let database = self.clone();
                async move {
                    if hold.as_str().starts_with("hangs") {
                        sleep(HANG_TIME).await;
                        return Err(ResourceError::unavailable("timed out"));
                    }
                    if hold.as_str().starts_with("unreadable") {
                        return Err(ResourceError::unavailable("unknown variant"));
                    }
                    if hold.as_str() == "fails-once" && !database.has_failed.swap(true, Ordering::Relaxed) {
                        return Err(ResourceError::unavailable("deadlock"));
                    }
                    database.holds.lock().retain(|other| *other != hold);
                    Ok(true)
                }
            };
            expired.release(&participant, find, release).await.unwrap();
            attempts.get()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_releases_do_not_starve_other_holds() {
        let (database, expired) = (Database::default(), ExpiredHolds::new(8, OPERATION_TIMEOUT));
        for hold in ["hangs-1", "hangs-2", "hangs-3", "first", "hangs-4"] {
            database.add(hold);
        }
        let begun = Instant::now();
        database.release_all(&expired).await;
        assert!(!database.has("first"));
        assert!(begun.elapsed() < OPERATION_TIMEOUT);

        sleep(HANG_TIME).await;
        database.add("second");
        database.release_all(&expired).await;
        assert!(!database.has("second"));
        // The search retries the holds that have failed, too.
        database.add("third");
        database.release_all(&expired).await;
        assert!(!database.has("third"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_search_continues_after_a_full_page_unless_all_releases_fail() {
        let (participant, expired) = ("stock".parse().unwrap(), ExpiredHolds::new(8, OPERATION_TIMEOUT));
        let holds = RefCell::new(BTreeSet::from_iter(
            (0..=PAGE).map(|n| HoldId::new(&n.to_string()).unwrap()),
        ));
        let find = |limit| ready(Ok(holds.borrow().iter().take(limit).cloned().collect()));
        let failing = expired.release(&participant, find, |_| {
            ready(Err(ResourceError::unavailable("deadlock")))
        });
        assert_eq!(failing.await.unwrap(), HoldSearch::Incomplete);
        let working = expired.release(&participant, find, |hold| {
            ready(Ok(holds.borrow_mut().remove(&hold)))
        });
        assert_eq!(working.await.unwrap(), HoldSearch::Complete);
        assert!(holds.borrow().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_of_failing_holds_costs_few_retries_and_hides_no_other_hold() {
        let (database, expired) = (Database::default(), ExpiredHolds::new(8, OPERATION_TIMEOUT));
        (0..PAGE).for_each(|number| database.add(&format!("unreadable-{number}")));
        assert_eq!(database.release_all(&expired).await, PAGE);
        database.add("newer");
        assert_eq!(database.release_all(&expired).await, 1 + MAX_FAILED_RETRIES);
        assert!(!database.has("newer"));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_holds_take_turns_within_the_retry_budget() {
        let (database, expired) = (Database::default(), ExpiredHolds::new(8, OPERATION_TIMEOUT));
        (0..MAX_FAILED_RETRIES).for_each(|number| database.add(&format!("unreadable-{number}")));
        database.add("fails-once");
        for is_left in [true, true, false] {
            database.release_all(&expired).await;
            assert_eq!(database.has("fails-once"), is_left);
            sleep(OPERATION_TIMEOUT).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pool_of_two_keeps_one_connection_free_and_starves_no_hold() {
        let (database, expired) = (Database::default(), ExpiredHolds::new(2, OPERATION_TIMEOUT));
        for hold in ["hangs-1", "hangs-2", "fails-once"] {
            database.add(hold);
        }
        for _ in 0..8 {
            database.release_all(&expired).await;
            assert!(running(&*expired.attempts.lock().await) <= 1);
            sleep(HANG_TIME).await;
        }
        assert!(!database.has("fails-once"));
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_that_hang_do_not_count_as_users_of_the_database() {
        let (database, expired) = (Database::default(), ExpiredHolds::new(8, OPERATION_TIMEOUT));
        let service = database.clone();
        for hold in ["hangs-1", "hangs-2"] {
            database.add(hold);
        }
        database.release_all(&expired).await;
        assert!(!expired.is_abandoned(&database.holds).await);
        drop(service);
        assert!(expired.is_abandoned(&database.holds).await);
    }
}
