//! Undecided transactions about which participants have inquired.
//!
//! For operators only. While no leader runs such a transaction, only the nodes that receive its inquiries
//! know that it exists.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_core::{Members, ParticipantId, TransactionId};
use unanimo_proto::Inquiry;

/// How long a participant may be silent before its branch no longer counts as in doubt. Refused inquiries are
/// retried every 30 seconds, others much sooner.
pub(in crate::driver) const IN_DOUBT_TTL: Duration = Duration::from_secs(90);
/// Maximum number of transactions (R14). Beyond the limit, the oldest transactions (smallest ids) are kept.
const MAX_IN_DOUBT: usize = 4096;
/// Minimum time between two scans for expired entries while the map is full.
pub(in crate::driver) const PRUNE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(in crate::driver) struct InDoubtTransactions(Mutex<InDoubtMap>);

#[derive(Default)]
struct InDoubtMap {
    transactions: BTreeMap<TransactionId, InDoubtTransaction>,
    pruned_at: Option<Instant>,
}

#[derive(Clone)]
pub(in crate::driver) struct InDoubtTransaction {
    pub(in crate::driver) members: Members,
    /// The time of the first inquiry.
    pub(in crate::driver) since: Instant,
    /// The time of the last inquiry of each prepared member.
    pub(in crate::driver) inquired: BTreeMap<ParticipantId, Instant>,
}

impl InDoubtTransaction {
    fn is_current(&self, now: Instant) -> bool {
        let mut inquired = self.inquired.values();
        inquired.any(|at| now.saturating_duration_since(*at) < IN_DOUBT_TTL)
    }
}

impl InDoubtMap {
    fn prune(&mut self, now: Instant) {
        self.transactions.retain(|_, entry| entry.is_current(now));
        self.pruned_at = Some(now);
    }

    /// Makes room for a transaction. False if the map is full of older ones.
    fn make_room(&mut self, transaction: TransactionId, now: Instant) -> bool {
        if self.transactions.contains_key(&transaction) || self.transactions.len() < MAX_IN_DOUBT {
            return true;
        }
        if self.pruned_at.is_none_or(|at| now - at >= PRUNE_INTERVAL) {
            self.prune(now);
        }
        if self.transactions.len() < MAX_IN_DOUBT {
            return true;
        }
        let last = self.transactions.last_entry();
        let last = last.filter(|last| *last.key() > transaction);
        last.map(|last| last.remove()).is_some()
    }
}

impl InDoubtTransactions {
    pub(in crate::driver) fn add(&self, inquirer: &ParticipantId, inquiry: &Inquiry, now: Instant) {
        let mut known = self.lock();
        if !known.make_room(inquiry.transaction, now) {
            return;
        }
        let entry = known
            .transactions
            .entry(inquiry.transaction)
            .or_insert_with(|| InDoubtTransaction {
                members: inquiry.members.clone(),
                since: now,
                inquired: BTreeMap::new(),
            });
        entry.inquired.insert(inquirer.clone(), now);
    }

    /// The first `limit` transactions after `after`.
    pub(in crate::driver) fn after(
        &self,
        after: Option<TransactionId>,
        limit: usize,
    ) -> Vec<(TransactionId, InDoubtTransaction)> {
        let mut known = self.lock();
        known.prune(Instant::now());
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let found = known.transactions.range((from, Bound::Unbounded)).take(limit);
        found
            .map(|(transaction, entry)| (*transaction, entry.clone()))
            .collect()
    }

    pub(in crate::driver) fn get(&self, transaction: TransactionId) -> Option<InDoubtTransaction> {
        let known = self.lock().transactions.get(&transaction).cloned();
        known.filter(|entry| entry.is_current(Instant::now()))
    }

    /// Drops a transaction that an operator's lookup has found decided. Other entries are left to expire,
    /// which keeps this lock off the commit path.
    pub(in crate::driver) fn remove(&self, transaction: TransactionId) {
        self.lock().transactions.remove(&transaction);
    }

    fn lock(&self) -> MutexGuard<'_, InDoubtMap> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{RequestHash, Timestamp};

    use super::*;

    fn inquiry(number: u64) -> Inquiry {
        Inquiry {
            transaction: TransactionId::new(Timestamp::from_unix_ms(number), 0),
            request_hash: RequestHash::NONE,
            members: Members::from([participant()]),
        }
    }

    fn participant() -> ParticipantId {
        ParticipantId::new("a").unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_transactions_are_kept_until_their_ttl_expires() {
        let transactions = InDoubtTransactions::default();
        for number in (1..=MAX_IN_DOUBT as u64 + 7).rev() {
            transactions.add(&participant(), &inquiry(number), Instant::now());
        }
        let first = inquiry(1).transaction;
        let page = transactions.after(None, usize::MAX);
        assert_eq!((page.len(), page[0].0), (MAX_IN_DOUBT, first));
        assert_eq!(transactions.after(Some(first), 1)[0].0, inquiry(2).transaction);
        tokio::time::advance(IN_DOUBT_TTL / 2).await;
        transactions.add(&participant(), &inquiry(5), Instant::now());
        tokio::time::advance(IN_DOUBT_TTL / 2).await;
        assert!(transactions.get(first).is_none());
        let left = transactions.after(None, usize::MAX);
        assert_eq!(left.len(), 1);
        assert_eq!(left[0].1.since.elapsed(), IN_DOUBT_TTL);
        // Expired entries make room for new ones.
        for number in 1..=MAX_IN_DOUBT as u64 {
            transactions.add(&participant(), &inquiry(number), Instant::now());
        }
        tokio::time::advance(IN_DOUBT_TTL).await;
        let next = inquiry(u64::from(u32::MAX));
        transactions.add(&participant(), &next, Instant::now());
        assert!(transactions.get(next.transaction).is_some());
    }
}
