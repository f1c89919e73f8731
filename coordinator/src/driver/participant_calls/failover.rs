//! Calls to a participant whose journal is shared by several processes, each at its own address.
//!
//! All calls of a transaction go to the same process, so that a retry reaches the process that works on the
//! transaction. If that process is out of service, its calls go to the next address without a backoff. The
//! failing address is probed; until it answers, it gets calls only if all addresses are failing. A relayed
//! vote moves the transaction to [its holder](super::affinity).

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use tonic::{Code, Status, TimeoutExpired};
use unanimo_core::table::Addresses;
use unanimo_core::{TransactionId, causes};
use unanimo_proto::misdirection::is_misdirected;
use unanimo_proto::{ErrorReason, reason_of};

use super::connection::ParticipantConnection;
use super::health::Failure;

/// The address for the calls of a transaction; none if the participant was removed.
pub(super) fn choose<'a>(
    addresses: &'a Addresses,
    transaction: TransactionId,
    holder: impl FnOnce() -> Option<String>,
    connections: &[Arc<ParticipantConnection>],
) -> Option<&'a str> {
    match addresses {
        Addresses::None => None,
        Addresses::One(address) => Some(address),
        Addresses::Shared(addresses) => {
            let failing = connections.iter().filter(|connection| connection.is_failing());
            let failing: Vec<&str> = failing.map(|connection| connection.address()).collect();
            preferred_address(addresses, transaction, holder().as_deref(), &failing)
        }
    }
}

/// Rendezvous hashing: when a process starts or stops, only its own transactions change their address. The
/// holder takes precedence, and a failing address is the last resort.
fn preferred_address<'a>(
    addresses: &'a BTreeSet<String>,
    transaction: TransactionId,
    holder: Option<&str>,
    failing: &[&str],
) -> Option<&'a str> {
    let addresses = addresses.iter().map(String::as_str);
    addresses.max_by_key(|address| {
        let mut hasher = DefaultHasher::new();
        (transaction, address).hash(&mut hasher);
        (
            !failing.contains(address),
            holder == Some(*address),
            hasher.finish(),
        )
    })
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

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
            let chosen = preferred_address(&three, transaction, None, &[]).unwrap();
            *shares.entry(chosen).or_default() += 1;
            let (without, failing) = (
                preferred_address(&two, transaction, None, &[]).unwrap(),
                preferred_address(&three, transaction, None, &["b:1"]).unwrap(),
            );
            assert_eq!(without, failing);
            assert_eq!(without == chosen, chosen != "b:1");
            let none_answers = preferred_address(&three, transaction, None, &["a:1", "b:1", "c:1"]);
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
            let choose =
                |holder, failing: &[&str]| preferred_address(&addresses, transaction, holder, failing);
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
}
