//! Finds promises that this run has ended, and that the server has again, as after a failover to a lagging standby.

use std::collections::BTreeSet;

use crate::{ResourceError, TransactionId};

/// The promises in `listed` that have ended in this process, and that `list_again` still returns.
///
/// `listed` has promises at the server, and `list_again` only those of this run. `is_known` says whether this process still works on a
/// branch. One list is no proof, because a promise may end while its reply is in transit.
///
/// # Errors
///
/// The error of `list_again`, which is awaited only if a listed promise has ended.
pub async fn find_reappeared(
    listed: impl IntoIterator<Item = TransactionId>,
    is_known: impl Fn(TransactionId) -> bool,
    list_again: impl Future<Output = Result<Vec<TransactionId>, ResourceError>>,
) -> Result<Vec<TransactionId>, ResourceError> {
    let ended: BTreeSet<TransactionId> = listed.into_iter().filter(|one| !is_known(*one)).collect();
    if ended.is_empty() {
        return Ok(Vec::new());
    }
    let mut reappeared = list_again.await?;
    reappeared.retain(|one| ended.contains(one) && !is_known(*one));
    Ok(reappeared)
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    #[tokio::test]
    async fn a_promise_that_ends_during_a_listing_has_not_reappeared() {
        let [open, ends_first, ends_second, reappeared] =
            [1, 2, 3, 4].map(|number| TransactionId::new(Timestamp::from_unix_ms(1), number));
        let second = async { Ok(vec![open, ends_second, reappeared]) };
        let found = find_reappeared([open, ends_first, reappeared], |one| one == open, second);
        assert_eq!(found.await.unwrap(), [reappeared]);
    }
}
