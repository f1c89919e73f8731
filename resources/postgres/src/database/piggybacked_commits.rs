//! Under load, `COMMIT PREPARED` is [piggybacked](crate::connections::prelude::PiggybackQueue) on the `begin` of another branch, its
//! *carrier*.
//!
//! The commit runs first, so it waits neither for a connection nor for the carrier. After a failure or a timeout, the pool for decisions
//! repeats it. The settings of the carrier's session may skip or interrupt the wait for synchronous standbys. So this needs a shared
//! journal, whose `sync` waits for them before the acknowledgement.

use std::collections::HashSet;
use std::mem::take;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tokio_postgres::error::SqlState;
use unanimo_participant::{ResourceError, TransactionId};

use crate::connections::failure::has_state;
use crate::connections::prelude::PiggybackQueue;
use crate::connections::sql::TokioPostgres;
use crate::names::{Incarnation, literal};
use crate::server::{Server, TIMEOUT};

/// A commit is eligible only if its own operation took this many times as long as the fastest `PREPARE TRANSACTION`. Otherwise the disk
/// is the bottleneck, and the carrier's wait for the commit's forced write would cost more than the round trip.
const MIN_SLOWDOWN: u32 = 8;

/// Promises are remembered for one or two of these intervals. Older ones may be committed by another process, and a failed piggyback costs
/// its carrier the connection.
const WINDOW: Duration = Duration::from_secs(1);

/// How long a commit waits for its reply, which a slow statement of the carrier holds back.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// The pause after a failure. The cause may persist, for example if operations switch the role of their session.
const PAUSE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct PiggybackedCommits(Mutex<RecentPromises>);

struct RecentPromises {
    since: Instant,
    current: Window,
    previous: Window,
    paused_until: Option<Instant>,
}

#[derive(Default)]
struct Window {
    fastest_prepare: Option<Duration>,
    eligible: HashSet<TransactionId>,
}

impl PiggybackedCommits {
    /// Records a promise of this process. `operation` is the time from its `begin` to its `PREPARE TRANSACTION`, which took `prepare`.
    pub(super) fn note_promise(&self, transaction: TransactionId, operation: Duration, prepare: Duration) {
        let mut recent = self.recent();
        let fastest = recent
            .current
            .fastest_prepare
            .map_or(prepare, |one| one.min(prepare));
        recent.current.fastest_prepare = Some(fastest);
        let fastest = recent
            .previous
            .fastest_prepare
            .map_or(fastest, |one| one.min(fastest));
        if operation > fastest * MIN_SLOWDOWN {
            recent.current.eligible.insert(transaction);
        }
    }

    /// Like [`Server::commit`]. `queue` is None if no branch is likely to begin soon.
    pub(super) async fn commit(
        &self,
        server: &Server,
        queue: Option<&PiggybackQueue>,
        transaction: TransactionId,
        incarnation: Incarnation,
    ) -> Result<bool, ResourceError> {
        // Boxed, so that the future of a piggybacked commit stays small.
        let commit_separately = || Box::pin(server.commit(transaction, incarnation));
        let (true, Some(queue)) = (self.take_eligible(transaction), queue) else {
            return commit_separately().await;
        };
        let prepared = literal(&server.names.prepared(transaction, incarnation));
        let Some(mut reply) = queue.offer(&format!("commit prepared {prepared}")).await else {
            return commit_separately().await;
        };
        match timeout(REPLY_TIMEOUT, &mut reply).await {
            Ok(Ok(())) => Ok(true),
            Ok(Err(_)) => {
                self.pause(transaction);
                commit_separately().await
            }
            // The mark is read first, because the server would log the repeated commit as an error.
            Err(_) if matches!(Box::pin(server.has_mark(transaction)).await, Ok(true)) => Ok(true),
            Err(_) => match commit_separately().await {
                Err(error) if is_busy(&error) => match timeout(TIMEOUT, reply).await {
                    Ok(Ok(())) => Ok(true),
                    Ok(Err(_)) | Err(_) => Err(error),
                },
                committed => committed,
            },
        }
    }

    fn pause(&self, transaction: TransactionId) {
        let now = Instant::now();
        let previous = self.recent().paused_until.replace(now + PAUSE);
        if previous.is_none_or(|until| now >= until) {
            tracing::info!(
                %transaction,
                pause = ?PAUSE,
                "commit on an operation's connection failed; pausing piggybacked commits"
            );
        }
    }

    /// Whether this commit may be piggybacked. Never true for a retry, which would probably fail.
    fn take_eligible(&self, transaction: TransactionId) -> bool {
        let mut recent = self.recent();
        let is_eligible =
            recent.current.eligible.remove(&transaction) | recent.previous.eligible.remove(&transaction);
        is_eligible && recent.paused_until.is_none_or(|until| Instant::now() >= until)
    }

    fn recent(&self) -> MutexGuard<'_, RecentPromises> {
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.expire(Instant::now());
        recent
    }
}

/// Whether the server has refused a commit because another session is committing the transaction, and waits for the disk or a standby.
fn is_busy(error: &ResourceError) -> bool {
    matches!(error, ResourceError::Unavailable { source }
        if has_state::<TokioPostgres>(source, &SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE))
}

impl Default for RecentPromises {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            current: Window::default(),
            previous: Window::default(),
            paused_until: None,
        }
    }
}

impl RecentPromises {
    fn expire(&mut self, now: Instant) {
        if now >= self.since + 2 * WINDOW {
            (self.since, self.current, self.previous) = (now, Window::default(), Window::default());
        } else if now >= self.since + WINDOW {
            (self.since, self.previous) = (self.since + WINDOW, take(&mut self.current));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;
    use unanimo_core::Timestamp;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_eligible_once_if_it_is_recent_and_forced_writes_are_fast() {
        let (commits, ms) = (PiggybackedCommits::default(), Duration::from_millis);
        let id = TransactionId::new(Timestamp::from_unix_ms(1), 1);
        for (operation, prepare, commit_after, is_eligible) in [
            (8, 1, 0, false),
            (9, 1, 0, true),
            // A fast promise counts in its window and the next one.
            (9, 5, 1000, true),
            (9, 5, 1000, true),
            (9, 5, 0, false),
            (41, 5, 1999, true),
            (41, 5, 1001, false),
            (41, 5, 2000, false),
        ] {
            commits.note_promise(id, ms(operation), ms(prepare));
            advance(ms(commit_after)).await;
            assert_eq!(
                commits.take_eligible(id),
                is_eligible,
                "{operation}, {prepare}, {commit_after}"
            );
            assert!(!commits.take_eligible(id));
        }
    }
}
