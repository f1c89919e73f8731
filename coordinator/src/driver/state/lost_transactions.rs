//! Transactions that may have been decided by the lost cluster that this one replaces, and their members in
//! doubt.
//!
//! In memory only: members in doubt inquire again, so a new leader rebuilds this state within seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_core::coordinator::{InquiredRequest, Node, check_decision};
use unanimo_core::table::Proposal;
use unanimo_core::{Members, ParticipantId, PromiseReports, RequestHash, TransactionId};
use unanimo_proto::Inquiry;

use super::in_doubt::{IN_DOUBT_TTL, PRUNE_INTERVAL};

/// Maximum number of requests (R14). Further requests are ignored until entries expire, which happens when
/// members stop inquiring.
const MAX_REQUESTS: usize = 16_384;
/// How long the driver waits for the members' votes to decide a transaction before it logs an error that asks
/// an operator to decide. The members need this time to register and to inquire.
const REPORT_AFTER: Duration = Duration::from_secs(60);

/// The requests about which members have inquired. Several requests may share an id (R12), and the lost
/// cluster has committed at most one of them.
#[derive(Default)]
pub(in crate::driver) struct LostTransactions(Mutex<LostRequests>);

#[derive(Default)]
struct LostRequests {
    requests: BTreeMap<(TransactionId, RequestHash), LostRequest>,
    pruned_at: Option<Instant>,
}

#[derive(Clone, Debug)]
struct LostRequest {
    members: Members,
    /// The members that have inquired.
    in_doubt: Members,
    /// The members whose votes show that they hold no promise.
    without_promise: Members,
    /// The times of the first and the last inquiry.
    since: Instant,
    inquired: Instant,
    is_reported: bool,
}

impl LostRequests {
    fn has_room(&mut self, request: &(TransactionId, RequestHash), now: Instant) -> bool {
        if self.requests.contains_key(request) || self.requests.len() < MAX_REQUESTS {
            return true;
        }
        if self.pruned_at.is_none_or(|at| now - at >= PRUNE_INTERVAL) {
            self.requests.retain(|_, lost| now - lost.inquired < IN_DOUBT_TTL);
            self.pruned_at = Some(now);
        }
        self.requests.len() < MAX_REQUESTS
    }
}

impl LostTransactions {
    /// Notes that a member is in doubt. Asks an operator for the decision, once, if the members do not reach
    /// one in time.
    pub(super) fn note_inquiry(&self, inquirer: &ParticipantId, inquiry: &Inquiry) {
        if let Some(LostRequest {
            members, in_doubt, ..
        }) = self.add(inquirer, inquiry)
        {
            tracing::error!(
                transaction = %inquiry.transaction, ?members, ?in_doubt,
                "the lost cluster may have committed a transaction, and its members have not decided it: start any that are down. If all \
                 members are up, get the outcome from the initiator or a member that is not in doubt, and run `unanimo resolve`"
            );
        }
    }

    /// Refuses a decision that could contradict the lost cluster's decision.
    pub(super) fn check_decision<N: Node>(
        &self,
        node: &N,
        proposal: &Proposal,
        reports: &PromiseReports,
    ) -> Result<(), N::Error> {
        check_decision(node, proposal, reports).inspect_err(|_| self.add_votes(proposal))
    }

    /// Notes an inquiry. Returns the request only once, when an operator should be asked for the decision.
    fn add(&self, inquirer: &ParticipantId, inquiry: &Inquiry) -> Option<LostRequest> {
        let (mut known, now) = (self.lock(), Instant::now());
        let request = (inquiry.transaction, inquiry.request_hash);
        if !known.has_room(&request, now) {
            return None;
        }
        let lost = known.requests.entry(request).or_insert_with(|| LostRequest {
            members: inquiry.members.clone(),
            in_doubt: Members::new(),
            without_promise: Members::new(),
            since: now,
            inquired: now,
            is_reported: false,
        });
        lost.in_doubt.insert(inquirer.clone());
        lost.inquired = now;
        let is_due = !lost.is_reported && now - lost.since >= REPORT_AFTER;
        lost.is_reported |= is_due;
        is_due.then(|| lost.clone())
    }

    /// Notes which members hold no promise, according to the votes in a refused proposal.
    fn add_votes(&self, proposal: &Proposal) {
        let request = (proposal.transaction, proposal.request_hash);
        if let Some(lost) = self.lock().requests.get_mut(&request) {
            let members = proposal.members.iter();
            let without_promise = members.filter(|member| !proposal.unacknowledged.contains(*member));
            lost.without_promise.extend(without_promise.cloned());
        }
    }

    /// All requests under this id.
    pub(in crate::driver) fn requests(&self, transaction: TransactionId) -> Vec<InquiredRequest> {
        let first = (transaction, RequestHash::NONE);
        let known = self.lock();
        let known = known.requests.range(first..);
        let known = known.take_while(|((id, _), _)| *id == transaction);
        known
            .map(|((_, request_hash), lost)| InquiredRequest {
                request_hash: *request_hash,
                members: lost.members.clone(),
                in_doubt: lost.in_doubt.clone(),
                without_promise: lost.without_promise.clone(),
            })
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, LostRequests> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;

    use super::*;

    fn inquiry(number: u64, request: u8) -> Inquiry {
        Inquiry {
            transaction: TransactionId::new(Timestamp::from_unix_ms(number), 0),
            request_hash: RequestHash::from_bytes([request; 32]),
            members: Members::from(participants()),
        }
    }

    fn participants() -> [ParticipantId; 2] {
        ["a", "b"].map(|name| ParticipantId::new(name).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn requests_under_one_id_are_tracked_separately_and_reported_once() {
        let (lost, [a, b]) = (LostTransactions::default(), participants());
        let (one, other) = (inquiry(1, 1), inquiry(1, 2));
        assert!(lost.add(&a, &one).is_none() && lost.add(&b, &other).is_none());
        assert!(lost.add(&b, &inquiry(2, 1)).is_none());
        let found = lost.requests(one.transaction).into_iter();
        let found: Vec<_> = found.map(|found| (found.request_hash, found.in_doubt)).collect();
        assert_eq!(
            found,
            [
                (one.request_hash, Members::from([a.clone()])),
                (other.request_hash, Members::from([b]))
            ]
        );
        tokio::time::advance(REPORT_AFTER).await;
        let reported = [(); 2].map(|()| lost.add(&a, &one).is_some());
        assert_eq!(reported, [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn expired_requests_are_evicted_from_a_full_map() {
        let (lost, [a, _]) = (LostTransactions::default(), participants());
        let last = inquiry(MAX_REQUESTS as u64 + 1, 1);
        let is_known = || !lost.requests(last.transaction).is_empty();
        for number in 1..=MAX_REQUESTS as u64 {
            lost.add(&a, &inquiry(number, 1));
        }
        lost.add(&a, &last);
        assert!(!is_known());
        tokio::time::advance(IN_DOUBT_TTL).await;
        lost.add(&a, &last);
        assert!(is_known());
    }
}
