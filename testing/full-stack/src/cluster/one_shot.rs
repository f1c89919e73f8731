//! One-shot transfers under an id, in the usual patterns of applications: they retry, time out, and query
//! outcomes.

use std::time::Duration;

use unanimo_core::{Cause, TransactionId};
use unanimo_proto::ErrorReason;
use unanimo_transport::Clock as _;

use super::api::Api;
use super::bank::Branches;
use super::history::Answer;
use super::initiator::{Initiator, TIMEOUT_AFTER_HEALING, draw_timeout};
use super::reply::{Outcome, Reply};
use crate::draw::SeededRng;
use crate::environment::clock::{HostClock, fastest};

#[derive(Clone)]
struct Transfer {
    id: TransactionId,
    branches: Branches,
}

/// The transfers of one application.
#[derive(Default)]
pub(super) struct OneShotTransfers {
    past: Vec<Transfer>,
    /// Those whose outcome the application wants to learn after the faults.
    unknown: Vec<Transfer>,
}

impl OneShotTransfers {
    pub(super) async fn transact(&mut self, initiator: &Initiator, rng: &mut SeededRng) {
        // The clock of this process may be behind, so that the id is closed soon after its decision (R7).
        let behind_ms = match initiator.plan.window_passes() && rng.with_probability(10) {
            true => rng.between(0, initiator.plan.window.as_millis() as u64),
            false => 0,
        };
        let transfer = Transfer::generate(initiator, rng, Duration::from_millis(behind_ms));
        self.past.push(transfer.clone());
        let (api, other_api) = (initiator.api(rng), initiator.api(rng));
        let (timeout, pattern) = (draw_timeout(rng), rng.between(0, 99));
        let first = transfer.submit(initiator, api, timeout);
        let reply = if pattern < 10 {
            initiator.notes.count("submitted_concurrently");
            futures::join!(first, transfer.submit(initiator, other_api, timeout)).0
        } else {
            first.await
        };
        // An earlier transfer may have expired meanwhile.
        let earlier = rng.pick(&self.past);
        match pattern {
            10..20 => drop(transfer.submit(initiator, other_api, timeout).await),
            20..27 if reply.answer() == Answer::Committed => {
                let other = initiator.generate_transfer(rng);
                transfer.submit_conflicting(initiator, other_api, &other).await;
            }
            27..37 => transfer.query_outcome(initiator, other_api, timeout).await,
            37..42 => drop(earlier.submit(initiator, other_api, timeout).await),
            42..47 => earlier.query_outcome(initiator, other_api, timeout).await,
            _ => {}
        }
        // Some applications never retry.
        if matches!(reply, Reply::Unknown(_)) && rng.with_probability(60) {
            self.unknown.push(transfer);
        }
    }

    /// Resolves unknown outcomes: after the faults every retry has to be answered (R13).
    pub(super) async fn resolve_unknown(self, initiator: &Initiator, rng: &mut SeededRng) {
        for transfer in self.unknown {
            tokio::time::sleep(Duration::from_millis(rng.between(0, 50))).await;
            initiator.notes.count("unknown_outcome_retried");
            let api = initiator.api(rng);
            let reply = transfer.submit(initiator, api, TIMEOUT_AFTER_HEALING).await;
            if !matches!(reply, Reply::Decided(_) | Reply::Expired) {
                let what = format!("no outcome of {} after the faults: {reply:?}", transfer.id);
                initiator.notes.record_violation("no_answer_after_healing", what);
            }
        }
    }
}

/// Submits a new transfer after the faults.
pub(super) async fn submit_new(initiator: &Initiator, rng: &mut SeededRng) -> Reply {
    let (transfer, api) = (
        Transfer::generate(initiator, rng, Duration::ZERO),
        initiator.api(rng),
    );
    transfer.submit(initiator, api, TIMEOUT_AFTER_HEALING).await
}

impl Transfer {
    fn generate(initiator: &Initiator, rng: &mut SeededRng, behind: Duration) -> Self {
        let random = u128::from(rng.number()) << 64 | u128::from(rng.number());
        Self {
            id: TransactionId::new(HostClock::default().now().before(behind), random),
            branches: initiator.generate_transfer(rng),
        }
    }

    async fn submit(&self, initiator: &Initiator, api: Api<'_>, timeout: Duration) -> Reply {
        let Initiator {
            name, ledger, notes, ..
        } = initiator;
        let (id, were_registered) = (self.id, ledger.decided().are_registered(self.branches.keys()));
        let invoked = ledger.submit(name, id, &self.branches);
        let reply = api.submit(id, &self.branches, timeout).await;
        match &reply {
            Reply::Decided(outcome) => {
                ledger.check_outcome(outcome);
                ledger.check_visible(outcome);
                self.check_abort(initiator, outcome);
            }
            Reply::Expired => ledger.decided().retention().check_expired(id),
            // Both errors are definite, so the application would not retry (R13).
            Reply::Mismatch => {
                notes.record_violation("wrong_refusal", format!("{id} mismatches its own request"))
            }
            Reply::Refused(reason)
                if were_registered && reason == ErrorReason::UnknownParticipant.as_str() =>
            {
                let what = format!("{id} is refused for an unknown participant, but all had registered");
                notes.record_violation("wrong_refusal", what);
            }
            Reply::Refused(_) | Reply::Undecided | Reply::Unknown(_) => {}
        }
        ledger.complete(name, id, &invoked, reply.answer());
        reply
    }

    /// An abort needs a cause (R6). Nobody asks for that of a one-shot transaction, and a deadline counts only
    /// after the whole voting timeout.
    fn check_abort(&self, initiator: &Initiator, outcome: &Outcome) {
        let age = HostClock::default().now().since(self.id.timestamp());
        let has_cause = match outcome.cause() {
            Some(Cause::Requested | Cause::OtherRequest) => false,
            Some(Cause::Deadline) => fastest(age) >= initiator.plan.voting,
            _ => true,
        };
        if !has_cause {
            let what = format!("{} is aborted after {age:?}: {:?}", self.id, outcome.abort);
            initiator.notes.record_violation("aborted_without_cause", what);
        }
    }

    /// Submits other branches under the id of this committed transfer. They must have no effect (R12).
    async fn submit_conflicting(&self, initiator: &Initiator, api: Api<'_>, other: &Branches) {
        let (id, notes) = (self.id, &initiator.notes);
        let reply = api.submit(id, other, Duration::from_secs(3)).await;
        notes.trace(&initiator.name, format!("{id} with another request: {reply:?}"));
        if reply.answer() == Answer::Committed && *other != self.branches {
            let what = format!("another request under the committed id {id} is reported as committed");
            notes.record_violation("another_request_committed", what);
        } else if matches!(reply, Reply::Mismatch) {
            notes.count("another_request_refused");
        }
    }

    async fn query_outcome(&self, initiator: &Initiator, api: Api<'_>, timeout: Duration) {
        let Initiator {
            name, ledger, notes, ..
        } = initiator;
        let (id, was_decided) = (self.id, ledger.decided().get(self.id).is_some());
        match api.outcome(id, timeout).await {
            Reply::Decided(outcome) => {
                notes.count("outcome_queried");
                ledger.answer(name, id, outcome.answer());
            }
            // A stale read: any node may answer a query, but its answer must reflect the current state.
            Reply::Undecided if was_decided => {
                let what = format!("{id} is reported as undecided, but was decided before the query");
                notes.record_violation("stale_outcome", what);
            }
            Reply::Expired => ledger.decided().retention().check_expired(id),
            reply => notes.trace(name, format!("{id} is queried: {reply:?}")),
        }
    }
}
