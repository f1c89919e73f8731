//! Affinity of a transaction to the process that holds its promise. An application joins at any process of a
//! participant, and another process may relay the vote. If the relaying process got the decision, the holder
//! would stay in doubt, inquire, and apply it again.
//!
//! Affinity is only a hint: every process can apply the decision.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use unanimo_core::table::Addresses;
use unanimo_core::{ParticipantId, TransactionId};

/// Beyond this number of branches, those of the oldest transactions lose their affinity.
const MAX_BRANCHES: usize = 16_384;

type Holders = BTreeMap<(TransactionId, ParticipantId), String>;

/// The holders' addresses, for branches with a relayed vote and without an acknowledgement.
#[derive(Default)]
pub(super) struct Affinities(Mutex<Holders>);

impl Affinities {
    pub(super) fn insert(&self, transaction: TransactionId, participant: &ParticipantId, holder: String) {
        if holder.len() > Addresses::MAX_BYTES {
            return;
        }
        let mut holders = self.lock();
        holders.insert((transaction, participant.clone()), holder);
        if holders.len() > MAX_BRANCHES {
            holders.pop_first();
        }
    }

    pub(super) fn get(&self, transaction: TransactionId, participant: &ParticipantId) -> Option<String> {
        self.lock().get(&(transaction, participant.clone())).cloned()
    }

    pub(super) fn remove(&self, transaction: TransactionId, participant: &ParticipantId) {
        self.lock().remove(&(transaction, participant.clone()));
    }

    fn lock(&self) -> MutexGuard<'_, Holders> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    #[test]
    fn affinities_are_bounded_in_number_and_length() {
        let (affinities, participant) = (Affinities::default(), "stock".parse().unwrap());
        let transaction = |ms: usize| TransactionId::new(Timestamp::from_unix_ms(ms as u64), 0);
        for ms in 0..=MAX_BRANCHES {
            affinities.insert(transaction(ms), &participant, "a:1".to_owned());
        }
        affinities.insert(transaction(1), &participant, "a".repeat(1000));
        assert_eq!(affinities.get(transaction(0), &participant), None);
        assert_eq!(affinities.get(transaction(1), &participant).unwrap(), "a:1");
    }
}
