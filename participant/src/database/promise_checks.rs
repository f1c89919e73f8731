//! Compares the promises of this run with those at the server. Logs and counts the differences, and changes
//! nothing.

use std::collections::BTreeSet;

use crate::{ParticipantId, ResourceError, TransactionId};

/// Logs and counts the promises that the server has lost.
///
/// `missing` has the promises that were in memory before the query to the server, and that the server did not
/// list. `is_lost` checks one of these promises again, because it may have ended in between.
///
/// # Errors
///
/// The first error of `is_lost`.
pub async fn count_lost<F: Future<Output = Result<bool, ResourceError>>>(
    participant: &ParticipantId,
    missing: Vec<TransactionId>,
    is_lost: impl Fn(TransactionId) -> F,
) -> Result<usize, ResourceError> {
    let mut lost = 0;
    for transaction in missing {
        if is_lost(transaction).await? {
            lost += 1;
            tracing::error!(%participant, %transaction, "the server has lost a promise: it was ended by hand, or lost in a failover \
                to a stale replica; docs/operations/runbook.md, \"Branches changed by hand\"");
        }
    }
    Ok(lost)
}

/// Logs and counts the promises in `listed` that have ended in this process, and that `list_again` still
/// returns.
///
/// `listed` contains promises that the server has listed; `list_again` returns only those of this run.
/// `is_known` returns whether this process still works on a branch. One listing is not enough, because a
/// promise may end while the server's reply is in transit.
///
/// # Errors
///
/// The error of `list_again`, which is awaited only if a listed promise has ended.
pub async fn count_reappeared(
    participant: &ParticipantId,
    listed: impl IntoIterator<Item = TransactionId>,
    is_known: impl Fn(TransactionId) -> bool,
    list_again: impl Future<Output = Result<Vec<TransactionId>, ResourceError>>,
) -> Result<usize, ResourceError> {
    let ended: BTreeSet<TransactionId> = listed.into_iter().filter(|one| !is_known(*one)).collect();
    if ended.is_empty() {
        return Ok(0);
    }
    let mut reappeared = list_again.await?;
    reappeared.retain(|one| ended.contains(one) && !is_known(*one));
    for transaction in &reappeared {
        tracing::error!(%participant, %transaction, "an ended promise has reappeared at the server, after a failover to a stale \
            replica; restart the service, which compares its journal with the server");
    }
    Ok(reappeared.len())
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    #[tokio::test]
    async fn a_promise_that_ends_during_a_listing_has_not_reappeared() {
        let [open, ends_first, ends_second, reappeared] =
            [1, 2, 3, 4].map(|number| TransactionId::new(Timestamp::from_unix_ms(1), number));
        let (participant, first) = ("stock".parse().unwrap(), [open, ends_first, reappeared]);
        let second = async { Ok(vec![open, ends_second, reappeared]) };
        let found = count_reappeared(&participant, first, |one| one == open, second);
        assert_eq!(found.await.unwrap(), 1);
    }
}
