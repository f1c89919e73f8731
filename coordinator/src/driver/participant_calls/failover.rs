//! Chooses the address for a call, when several processes share a participant's journal.
//!
//! All calls of a transaction go to the same process, so that a retry reaches the process that works on the
//! transaction. If that process is [out of service](is_out_of_service), its address [becomes
//! failing](super::address_state), and its calls go to the next address without a backoff.
//!
//! A transaction may have to move for another reason. An application joins at any process of a participant,
//! and the process that gets the Prepare then relays the vote of the one that holds the promise. If the
//! relaying process got the decision, the holder would stay in doubt, inquire, and apply it again. So
//! [`Affinities`] remembers the holder, and the decision goes there. That is only a hint: every process can
//! apply the decision.
//!
//! During a rolling deploy only some processes know a new operation. So when a process answers that it does
//! not understand, the leader drops that No as if it had been lost, and asks the next process. The No counts
//! once every process that is in service has given it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tonic::{Code, Status, TimeoutExpired};
use unanimo_core::table::Addresses;
use unanimo_core::{ParticipantId, TransactionId, causes};
use unanimo_proto::{ErrorReason, describe, reason_of};
use unanimo_transport::is_misdirected;

use super::connection::ParticipantConnection;
use super::health::Failure;

/// The address for the calls of a transaction; none if the participant was removed.
pub(super) fn choose<'a>(
    addresses: &'a Addresses,
    transaction: TransactionId,
    affinity: impl FnOnce() -> Affinity,
    connections: &[Arc<ParticipantConnection>],
) -> Option<&'a str> {
    match addresses {
        Addresses::None => None,
        Addresses::One(address) => Some(address),
        Addresses::Shared(addresses) => {
            let failing = connections
                .iter()
                .filter(|connection| !connection.state().is_usable());
            let failing: Vec<&str> = failing.map(|connection| connection.address()).collect();
            preferred_address(addresses, transaction, &affinity(), &failing)
        }
    }
}

/// Rendezvous hashing: when a process starts or stops, only its own transactions change their address. The
/// holder takes precedence. A process that has not understood the operation is avoided, and a failing address
/// is the last resort.
fn preferred_address<'a>(
    addresses: &'a BTreeSet<String>,
    transaction: TransactionId,
    affinity: &Affinity,
    failing: &[&str],
) -> Option<&'a str> {
    let addresses = addresses.iter().map(String::as_str);
    addresses.max_by_key(|address| {
        (
            !failing.contains(address),
            affinity.holder.as_deref() == Some(*address),
            !affinity.avoided.contains(&hash(address)),
            hash((transaction, address)),
        )
    })
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Whether the process at this address cannot carry out the call, while another one may. A timeout does not
/// count: as long as the connection is alive, the process may be working on the call.
pub(super) fn is_out_of_service(error: &Status) -> bool {
    match reason_of(error) {
        Some(reason) => matches!(
            reason,
            ErrorReason::ShuttingDown
                | ErrorReason::Recovering
                | ErrorReason::StorageFailed
                | ErrorReason::WrongTarget
                | ErrorReason::WrongCluster
        ),
        None => is_misdirected(error) || (!is_timeout(error) && Failure::of(error) == Failure::Unavailable),
    }
}

/// tonic reports the timeout of a unary call as `CANCELLED`, so only the cause identifies it.
fn is_timeout(error: &Status) -> bool {
    error.code() == Code::DeadlineExceeded || causes(error).any(|cause| cause.is::<TimeoutExpired>())
}

pub(super) fn log_failure(participant: &ParticipantId, address: &str, error: &Status) {
    if reason_of(error) == Some(ErrorReason::ShuttingDown) {
        tracing::info!(%participant, address, "participant process stopping; using its other addresses, if any");
    } else {
        tracing::warn!(%participant, address, error = describe(error), "participant address failing; using its other addresses, if any");
    }
}

/// Marks the error of a call that can be retried at another address.
#[derive(Clone, Copy, Debug, Error)]
#[error("other processes of the participant are reachable")]
struct FailoverPossible;

pub(super) fn mark_for_failover(mut error: Status) -> Status {
    error.set_source(Arc::new(FailoverPossible));
    error
}

/// Whether the call can be retried at another address, without a backoff.
pub(super) fn can_fail_over(error: &Status) -> bool {
    let source = std::error::Error::source(error);
    source.is_some_and(|source| source.is::<FailoverPossible>())
}

/// Beyond this number of branches, those of the oldest transactions lose their affinity.
const MAX_BRANCHES: usize = 16_384;

/// What the votes so far say about the process to call for a branch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Affinity {
    /// The address of the process that holds the promise, after a relayed vote.
    holder: Option<String>,
    /// Hashes of the addresses whose processes have not understood the operation.
    avoided: Vec<u64>,
}

type Branches = BTreeMap<(TransactionId, ParticipantId), Affinity>;

/// The branches that have an affinity, and no acknowledgement yet.
#[derive(Default)]
pub(super) struct Affinities(Mutex<Branches>);

impl Affinities {
    pub(super) fn prefer(&self, transaction: TransactionId, participant: &ParticipantId, holder: String) {
        if holder.len() <= Addresses::MAX_BYTES {
            self.change(transaction, participant, |affinity| {
                affinity.holder = Some(holder)
            });
        }
    }

    /// Avoids an address. Returns false if it was avoided before, so that no better one is left.
    pub(super) fn avoid(
        &self,
        transaction: TransactionId,
        participant: &ParticipantId,
        address: &str,
    ) -> bool {
        self.change(transaction, participant, |affinity| {
            let is_new = !affinity.avoided.contains(&hash(address));
            affinity.avoided.extend(is_new.then(|| hash(address)));
            is_new
        })
    }

    /// Makes room first, so that the changed branch is never the one that is dropped.
    fn change<T>(
        &self,
        transaction: TransactionId,
        participant: &ParticipantId,
        change: impl FnOnce(&mut Affinity) -> T,
    ) -> T {
        let (mut branches, branch) = (self.lock(), (transaction, participant.clone()));
        if branches.len() >= MAX_BRANCHES && !branches.contains_key(&branch) {
            branches.pop_first();
        }
        change(branches.entry(branch).or_default())
    }

    pub(super) fn get(&self, transaction: TransactionId, participant: &ParticipantId) -> Affinity {
        let branch = (transaction, participant.clone());
        self.lock().get(&branch).cloned().unwrap_or_default()
    }

    pub(super) fn remove(&self, transaction: TransactionId, participant: &ParticipantId) {
        self.lock().remove(&(transaction, participant.clone()));
    }

    fn lock(&self) -> MutexGuard<'_, Branches> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {

    use unanimo_core::Timestamp;

    use super::*;

    fn transactions() -> impl Iterator<Item = TransactionId> {
        (0..3000).map(|number| TransactionId::new(Timestamp::from_unix_ms(1_000_000), number))
    }

    #[test]
    fn rendezvous_hashing_is_balanced_and_stable() {
        let three: BTreeSet<String> = ["a:1", "b:1", "c:1"].map(str::to_owned).into();
        let mut two = three.clone();
        two.remove("b:1");
        let mut shares: BTreeMap<&str, usize> = BTreeMap::new();
        for transaction in transactions() {
            let chosen = preferred_address(&three, transaction, &Affinity::default(), &[]).unwrap();
            *shares.entry(chosen).or_default() += 1;
            let (without, failing) = (
                preferred_address(&two, transaction, &Affinity::default(), &[]).unwrap(),
                preferred_address(&three, transaction, &Affinity::default(), &["b:1"]).unwrap(),
            );
            assert_eq!(without, failing);
            assert_eq!(without == chosen, chosen != "b:1");
            let none_answers =
                preferred_address(&three, transaction, &Affinity::default(), &["a:1", "b:1", "c:1"]);
            assert_eq!(none_answers, Some(chosen));
        }
        assert!(
            shares.values().all(|share| (900..=1100).contains(share)),
            "{shares:?}"
        );
    }

    #[test]
    fn the_holder_is_preferred_while_it_is_registered_and_answers() {
        let addresses: BTreeSet<String> = ["a:1", "b:1"].map(str::to_owned).into();
        for transaction in transactions() {
            let choose = |holder: Option<&str>, failing: &[&str]| {
                let affinity = Affinity {
                    holder: holder.map(str::to_owned),
                    avoided: Vec::new(),
                };
                preferred_address(&addresses, transaction, &affinity, failing)
            };
            assert_eq!(choose(Some("b:1"), &[]), Some("b:1"));
            assert_eq!(choose(Some("b:1"), &["b:1"]), Some("a:1"));
            assert_eq!(choose(Some("c:1"), &[]), choose(None, &[]));
        }
    }

    #[test]
    fn only_a_process_out_of_service_triggers_failover() {
        let refused = |reason| unanimo_proto::refusal(reason, "x");
        for error in [
            Status::unavailable("connection refused"),
            refused(ErrorReason::ShuttingDown),
            refused(ErrorReason::WrongTarget),
            refused(ErrorReason::WrongCluster),
        ] {
            assert!(is_out_of_service(&error), "{error}");
        }
        for error in [
            Status::deadline_exceeded("it waits for a lock"),
            Status::from_error(Box::new(tonic::TimeoutExpired(()))),
            Status::unknown("x"),
            refused(ErrorReason::Overloaded),
            refused(ErrorReason::Violation),
        ] {
            assert!(!is_out_of_service(&error), "{error}");
        }
    }

    #[test]
    fn only_a_marked_error_allows_failover() {
        let error = Status::unavailable("x");
        assert!(!can_fail_over(&error));
        assert!(can_fail_over(&mark_for_failover(error)));
    }

    #[test]
    fn affinities_are_bounded_in_number_and_length() {
        let (affinities, participant) = (Affinities::default(), "stock".parse().unwrap());
        let transaction = |ms: usize| TransactionId::new(Timestamp::from_unix_ms(ms as u64), 0);
        for ms in 0..=MAX_BRANCHES {
            affinities.prefer(transaction(ms), &participant, "a:1".to_owned());
        }
        affinities.prefer(transaction(1), &participant, "a".repeat(1000));
        assert_eq!(affinities.get(transaction(0), &participant).holder, None);
        assert_eq!(
            affinities.get(transaction(1), &participant).holder.unwrap(),
            "a:1"
        );
    }
}
