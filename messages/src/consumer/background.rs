//! Background tasks of a consumer: retry blocked keys, and delete old inbox marks (the records that
//! deduplicate messages).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::select;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use unanimo_sql::{BoxError, Database};

use super::work::{Attempt, AttemptError, Work};
use crate::dead_letters::{Claim, LEASE};
use crate::message::Message;
use crate::outage::Outage;

/// Interval at which a process looks for blocked keys that are due for a retry.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of clean-ups. The first one is delayed, too, because after a long outage the broker first
/// redelivers old messages, and the inbox needs their marks to recognize them.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(3600);

/// Retries blocked keys until the consumer stops.
pub(super) async fn run_retry_loop<D: Database>(work: Arc<Work<D>>) {
    let mut keys = JoinSet::new();
    // Both are separate from `work.database`, whose calls may succeed meanwhile.
    let outage = Arc::new(Outage::new(
        work.inbox.consumer(),
        "cannot settle a dead letter; its key stays blocked, and the message is retried",
    ));
    let claims = Outage::new(
        work.inbox.consumer(),
        "cannot claim blocked keys; their dead letters are not retried",
    );
    let mut next_poll = Instant::now() + RETRY_INTERVAL;
    loop {
        select! {
            biased;
            () = work.stop.cancelled() => break,
            () = sleep_until(next_poll) => {
                work.database.note(poll(&work).await);
                next_poll = Instant::now() + RETRY_INTERVAL;
            }
            // Polling alone would drain a backlog at only `parallel` keys per interval.
            Some(_) = keys.join_next() => {}
        }
        while keys.try_join_next().is_some() {}
        let room = work.options.parallel.saturating_sub(keys.len());
        if room > 0 {
            let claimed = work.queue.claim(room).await;
            for claim in claims.note(claimed).unwrap_or_default() {
                let (work, outage) = (Arc::clone(&work), Arc::clone(&outage));
                keys.spawn(async move { outage.note(retry(&work, claim).await) });
            }
        }
    }
    while keys.join_next().await.is_some() {}
}

/// Counts the blocked keys, and checks that the database has lost nothing.
async fn poll<D: Database>(work: &Work<D>) -> Result<(), BoxError> {
    work.metrics.set_blocked(work.queue.count().await?);
    work.watch.check(&work.queue).await
}

/// Handles the messages of a key in order, until one fails. If the database fails, the claim expires, and any
/// process can claim the key again. The attempt does not count as failed, because its effects may be
/// committed. If they are, the next attempt finds the inbox mark.
async fn retry<D: Database>(work: &Work<D>, mut claim: Claim) -> Result<(), BoxError> {
    while let Some((number, stored)) = work.queue.first(&claim).await? {
        let message = match work.map_unreadable(stored.clone()) {
            Ok(message) => message,
            Err(unreadable) => {
                let error = AttemptError::Permanent(unreadable.to_string());
                return work.queue.postpone(&claim, &work.reason(&error, 0)).await;
            }
        };
        let verdict = match work.queue.is_unreported_late(number, &message).await? {
            true => work.judge_late(&message).await?,
            false => None,
        };
        let ended = match verdict {
            Some(verdict) => verdict,
            None => attempt(work, &mut claim, &message).await?,
        };
        match ended {
            Attempt::Done => {
                if !work.queue.finish(&mut claim, number, &stored).await? {
                    break;
                }
            }
            Attempt::Failed(error) => {
                let reason = work.reason(&error, claim.attempts.saturating_add(1));
                work.log_failure(&message, &reason);
                work.queue.postpone(&claim, &reason).await?;
                break;
            }
            Attempt::Stopped => {
                // Releases the claim, so that another process can continue immediately.
                work.queue.renew(&mut claim, Duration::ZERO).await?;
                break;
            }
        }
    }
    Ok(())
}

/// Runs the handler, and renews the claim while it runs.
async fn attempt<D: Database>(
    work: &Work<D>,
    claim: &mut Claim,
    message: &Message,
) -> Result<Attempt, BoxError> {
    let mut attempt = pin!(work.attempt(message, claim.attempts.saturating_add(1), None));
    loop {
        select! {
            ended = &mut attempt => return ended,
            () = sleep(LEASE / 3) => {}
        }
        let mut renewal = pin!(work.queue.renew(claim, LEASE));
        select! {
            ended = &mut attempt => {
                // Lets the renewal finish. If cancelled, it could update the row but not `claim`, and this
                // process would lose the claim.
                let _ = renewal.await;
                return ended;
            }
            _ = &mut renewal => {}
        }
    }
}

/// Deletes expired marks until the consumer stops.
pub(super) async fn run_cleanup_loop<D: Database>(work: Arc<Work<D>>) {
    let outage = Outage::new(
        work.inbox.consumer(),
        "cannot delete old inbox marks; retrying every hour",
    );
    // Separate from `work.database`: a successful call that does not use this table would otherwise log the
    // end of the outage.
    let window_outage = Outage::new(
        work.inbox.consumer(),
        "cannot store the inbox's retention window (consumer_tables), so its marks may be deleted early; retrying",
    );
    while window_outage
        .note(work.queue.keep_marks(&work.inbox).await)
        .is_none()
    {
        if !work.pause(RETRY_INTERVAL).await {
            return;
        }
    }
    while work.pause(CLEAN_UP_INTERVAL).await {
        outage.note(work.queue.clean_up(&work.inbox).await);
    }
}
