//! Tracks the transaction ids that this process has recently generated.
//!
//! If the cluster refuses an id as expired, an earlier call may have committed the transaction. A new id
//! cannot have had an earlier call, so the same refusal then means that the clock of this machine is wrong.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::{Timestamp, TransactionId};
use unanimo_transport::{Clock as _, SystemClock};

/// Maximum number of tracked ids. An evicted id counts as already submitted.
const CAPACITY: usize = 1024;

/// How long an id counts as new; after that, another process may have submitted it. Much shorter than any
/// retention window.
const NEW_ID_TTL: Duration = Duration::from_secs(5);

/// How far an id may be ahead of the clock. The allowance keeps ids ordered across a small clock correction.
const MAX_LEAD: Duration = Duration::from_secs(1);

/// Shared by all clients of the process, because one client may generate an id and another submit it.
pub(crate) static NEW_IDS: NewIds = NewIds(Mutex::new(VecDeque::new()));

pub(crate) struct NewIds(Mutex<VecDeque<(TransactionId, Instant)>>);

impl NewIds {
    pub(crate) fn make(&self) -> TransactionId {
        let id = new_id();
        let mut made = self.lock();
        if made.len() == CAPACITY {
            made.pop_front();
        }
        made.push_back((id, Instant::now()));
        id
    }

    /// Whether an id that is about to be submitted is new. True only once for each id.
    pub(crate) fn take(&self, id: TransactionId) -> bool {
        let mut made = self.lock();
        let index = made.iter().rposition(|(made, _)| *made == id);
        let taken = index.and_then(|index| made.remove(index));
        taken.is_some_and(|(_, at)| at.elapsed() < NEW_ID_TTL)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(TransactionId, Instant)>> {
        self.0.lock()
    }
}

/// An id from the local clock and random bits.
pub(crate) fn new_id() -> TransactionId {
    match TransactionId::from_u128(uuid::Uuid::now_v7().as_u128()) {
        Ok(id) => limit_lead(id, SystemClock.now()),
        Err(error) => unreachable!("the UUID has version 7: {error}"),
    }
}

/// Resets a timestamp that is more than `MAX_LEAD` ahead of the clock. `uuid` never lowers its timestamps, so
/// after the correction of a clock that was ahead, the cluster would otherwise refuse every id as premature.
fn limit_lead(id: TransactionId, now: Timestamp) -> TransactionId {
    match id.timestamp().since(now) > MAX_LEAD {
        true => TransactionId::new(now, id.as_u128()),
        false => id,
    }
}

/// The error for a new id whose timestamp the cluster refuses.
pub(crate) fn wrong_clock(message: &str) -> String {
    let now = SystemClock.now().date();
    format!(
        "the clock of this machine is wrong: it shows {now}, which is the new id's timestamp. Correct the clock; {message}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_follow_a_clock_that_is_set_back_and_stay_distinct() {
        let (first, second) = (new_id(), new_id());
        let set_back = |ms| Timestamp::from_unix_ms(first.timestamp().unix_ms() - ms);
        assert_eq!(limit_lead(first, set_back(1_000)), first);
        let now = set_back(86_400_000);
        assert_eq!(limit_lead(first, now).timestamp(), now);
        assert_ne!(limit_lead(first, now), limit_lead(second, now));
    }

    #[test]
    fn only_a_local_id_is_new_until_taken_or_evicted() {
        let ids = NewIds(Mutex::default());
        let (first, second) = (ids.make(), ids.make());
        assert!(ids.take(second) && !ids.take(second));
        assert!(ids.take(first) && !ids.take(first));
        assert!(!ids.take(new_id()));
        let old = ids.make();
        for _ in 0..CAPACITY {
            ids.make();
        }
        assert!(!ids.take(old));
    }
}
