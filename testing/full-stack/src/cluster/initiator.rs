//! Applications that transfer money, retry, time out, and query outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use unanimo_client::{AnswerWhen, Client, ClientOptions, SubmitError};
use unanimo_core::{Decision, Operation, ParticipantId, TransactionId};
use unanimo_proto::ErrorReason;
use unanimo_transport::Clock;

use super::bank::Changes;
use super::history::Answer;
use super::hosts::CLUSTER;
use super::interactive;
use super::keys::BoundKeys;
use super::ledger::Ledger;
use crate::draw::SeededRng;
use crate::environment::clock::HostClock;
use crate::environment::network::{SimulatedConnector, address};
use crate::notes::Notes;
use crate::plan::Plan;

/// Timeout of a call after the faults. Elections and inquiries take a few seconds.
pub(super) const TIMEOUT_AFTER_HEALING: Duration = Duration::from_secs(40);

/// Signals between the run and its initiators.
#[derive(Clone, Default)]
pub(crate) struct Signals {
    /// Set when the faults are over.
    pub(crate) healed: Arc<AtomicBool>,
    /// Number of initiators that have finished.
    pub(crate) done: Arc<AtomicU64>,
}

/// One application.
pub(crate) struct Initiator {
    pub(crate) name: String,
    pub(crate) plan: Arc<Plan>,
    pub(crate) ledger: Ledger,
    pub(crate) notes: Notes,
    pub(crate) signals: Signals,
}

pub(super) type Branches = BTreeMap<ParticipantId, Changes>;

impl Initiator {
    /// Submits transactions until the faults are over, then retries most of those with an unknown outcome,
    /// and submits new transactions until one commits.
    pub(crate) async fn work(self) -> Result<(), Box<dyn Error>> {
        let mut rng = SeededRng::new(self.plan.seed, &self.name);
        let mut hosts = self.plan.coordinator_hosts();
        let first = rng.between(0, hosts.len() as u64 - 1) as usize;
        hosts.rotate_left(first);
        let addresses = hosts.iter().map(|host| address(host));
        let mut options = ClientOptions::new(CLUSTER.parse()?, addresses);
        options.voting_timeout = Some(self.plan.voting);
        if rng.with_probability(30) {
            options.answer_when = AnswerWhen::Decided;
        }
        let client = Client::new(options, &SimulatedConnector)?;
        let (mut open, mut keys) = (BTreeMap::new(), BoundKeys::default());
        while self.notes.now() < self.plan.fault_phase {
            let think = rng.between(0, self.plan.think.as_millis() as u64);
            tokio::time::sleep(Duration::from_millis(think)).await;
            self.transact(&client, &mut rng, &mut open, &mut keys).await;
        }
        while !self.signals.healed.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.resolve_unknown(&client, &mut rng, open).await;
        keys.check(&self, &mut rng).await;
        self.commit_new_transaction(&client, &mut rng).await;
        self.signals.done.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Submits new transactions until one commits, because a cluster that finishes all earlier transactions
    /// may still be unable to commit a new one. Some attempts may abort, because an account may lack funds
    /// and the voting timeout may be short, but each attempt needs an outcome.
    async fn commit_new_transaction(&self, client: &Client, rng: &mut SeededRng) {
        let until = self.notes.now() + TIMEOUT_AFTER_HEALING;
        loop {
            let (transaction, branches) = self.generate_transaction(rng);
            let answer = self
                .submit(client, transaction, &branches, TIMEOUT_AFTER_HEALING)
                .await;
            match answer {
                Answer::Committed => return,
                Answer::Aborted(_) if self.notes.now() < until => {}
                Answer::Aborted(_) | Answer::Refused(_) | Answer::Unknown(_) => {
                    let what =
                        format!("no new commit after the faults; last attempt {transaction}: {answer:?}");
                    return self.notes.record_violation("unavailable_after_healing", what);
                }
            }
            tokio::time::sleep(Duration::from_millis(rng.between(20, 100))).await;
        }
    }

    /// Runs one transaction, in one of the usual patterns of applications.
    async fn transact(
        &self,
        client: &Client,
        rng: &mut SeededRng,
        open: &mut BTreeMap<TransactionId, Branches>,
        keys: &mut BoundKeys,
    ) {
        let (transaction, branches) = self.generate_transaction(rng);
        if rng.with_probability(20) {
            return interactive::transact(self, client, rng, &branches).await;
        }
        let timeout = match rng.between(0, 9) {
            0 => Duration::from_millis(rng.between(5, 200)),
            1..=4 => Duration::from_millis(rng.between(300, 2_000)),
            _ => Duration::from_secs(6),
        };
        let pattern = rng.between(0, 99);
        let answer = if pattern < 10 {
            self.submit_concurrently(client, transaction, &branches, timeout)
                .await
        } else {
            self.submit(client, transaction, &branches, timeout).await
        };
        match pattern {
            10..=19 => drop(self.submit(client, transaction, &branches, timeout).await),
            20..=26 if answer == Answer::Committed => {
                self.submit_conflicting(client, transaction, rng).await;
            }
            27..=36 => self.query_outcome(client, transaction, timeout).await,
            37..=56 if answer == Answer::Committed => keys.bind(self, rng, transaction, &branches).await,
            _ => {}
        }
        // Some applications never retry.
        if matches!(answer, Answer::Unknown(_)) && rng.with_probability(60) {
            open.insert(transaction, branches);
        }
    }

    /// Generates a transfer between two or three accounts at different participants, sometimes with an
    /// additional read-only branch.
    fn generate_transaction(&self, rng: &mut SeededRng) -> (TransactionId, Branches) {
        let random = u128::from(rng.number()) << 64 | u128::from(rng.number());
        let transaction = TransactionId::new(HostClock::default().now(), random);
        let mut hosts = self.plan.participant_hosts();
        let members = rng.between(2, (hosts.len() as u64).min(3));
        let mut chosen = BTreeSet::new();
        for _ in 0..members {
            let index = rng.between(0, hosts.len() as u64 - 1) as usize;
            chosen.insert(hosts.remove(index));
        }
        let amount = rng.between(1, 12) as i64;
        let mut parts: Vec<i64> = match chosen.len() {
            2 => vec![-amount, amount],
            _ => vec![-2 * amount, amount, amount],
        };
        let turn = rng.between(0, parts.len() as u64 - 1) as usize;
        parts.rotate_left(turn);
        let mut branches = Branches::new();
        for (host, part) in chosen.into_iter().zip(parts) {
            let account = rng.between(0, self.plan.accounts - 1);
            branches.insert(named(&host), Changes(BTreeMap::from([(account, part)])));
        }
        if let Some(reader) = hosts.first().filter(|_| rng.with_probability(20)) {
            branches.insert(named(reader), Changes::default());
        }
        (transaction, branches)
    }

    async fn submit(
        &self,
        client: &Client,
        transaction: TransactionId,
        branches: &Branches,
        timeout: Duration,
    ) -> Answer {
        let invoked = self.ledger.submit(&self.name, transaction, branches);
        let answer = call(client, &self.ledger, transaction, branches, timeout).await;
        self.ledger
            .complete(&self.name, transaction, &invoked, answer.clone());
        answer
    }

    async fn submit_concurrently(
        &self,
        client: &Client,
        transaction: TransactionId,
        branches: &Branches,
        timeout: Duration,
    ) -> Answer {
        self.notes.count("submitted_concurrently");
        let one = self.submit(client, transaction, branches, timeout);
        let other = self.submit(client, transaction, branches, timeout);
        let (one, other) = futures::join!(one, other);
        if one.is_outcome() { one } else { other }
    }

    /// Submits a different request under the id of a committed transaction. The request must have no effect
    /// (R12).
    async fn submit_conflicting(&self, client: &Client, transaction: TransactionId, rng: &mut SeededRng) {
        let (_, other) = self.generate_transaction(rng);
        let answer = call(client, &self.ledger, transaction, &other, Duration::from_secs(3)).await;
        self.notes.trace(
            &self.name,
            format!("{transaction} resubmitted with a different request: {answer:?}"),
        );
        let same = self
            .ledger
            .all()
            .get(&transaction)
            .is_some_and(|request| request.branches == other);
        match answer {
            Answer::Committed if !same => {
                let what =
                    format!("another request under the committed id {transaction} is reported as committed");
                self.notes.record_violation("another_request_committed", what);
            }
            Answer::Refused(_) => self.notes.count("another_request_refused"),
            Answer::Committed | Answer::Aborted(_) | Answer::Unknown(_) => {}
        }
    }

    async fn query_outcome(&self, client: &Client, transaction: TransactionId, timeout: Duration) {
        let known = self.ledger.has_outcome(transaction);
        match client.outcome(transaction, timeout).await {
            Ok(Some(decision)) => {
                self.notes.count("outcome_queried");
                self.ledger.answer(&self.name, transaction, answer_of(decision));
            }
            // A stale read: any node may answer a query, but its answer must reflect the current state.
            Ok(None) if known => {
                let what = format!("{transaction} is undecided after its outcome was reported");
                self.notes.record_violation("stale_outcome", what);
            }
            Ok(None) => self
                .notes
                .trace(&self.name, format!("{transaction} is undecided")),
            Err(error) => self
                .notes
                .trace(&self.name, format!("cannot query {transaction}: {error}")),
        }
    }

    /// Resolves unknown outcomes: after the faults every retry has to be answered (R13).
    async fn resolve_unknown(
        &self,
        client: &Client,
        rng: &mut SeededRng,
        open: BTreeMap<TransactionId, Branches>,
    ) {
        for (transaction, branches) in open {
            let pause = rng.between(0, 50);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            self.notes.count("unknown_outcome_retried");
            let answer = self
                .submit(client, transaction, &branches, TIMEOUT_AFTER_HEALING)
                .await;
            // The cluster cannot report the outcome of an expired transaction (R7).
            let forgotten = self.plan.window < Duration::from_secs(60)
                && matches!(&answer, Answer::Unknown(error) if error.contains("has expired"));
            if !answer.is_outcome() && !forgotten {
                let what = format!("no outcome of {transaction} after the faults: {answer:?}");
                self.notes.record_violation("no_answer_after_healing", what);
            }
        }
    }
}

async fn call(
    client: &Client,
    ledger: &Ledger,
    transaction: TransactionId,
    branches: &Branches,
    timeout: Duration,
) -> Answer {
    let operations = branches
        .iter()
        .map(|(participant, changes)| (participant.clone(), Operation::new(changes.encode())))
        .collect();
    match client.submit_for_answer(transaction, operations, timeout).await {
        Ok(answer) => {
            ledger.check_visible(&answer);
            ledger.check_results(&answer, branches);
            answer_of(answer.decision)
        }
        Err(SubmitError::Refused { reason, .. }) => Answer::Refused(reason_name(reason)),
        Err(error) => Answer::Unknown(error.to_string()),
    }
}

pub(super) fn answer_of(decision: Decision) -> Answer {
    match decision {
        Decision::Commit => Answer::Committed,
        Decision::Abort(reason) => Answer::Aborted(reason.to_string()),
    }
}

fn reason_name(reason: ErrorReason) -> String {
    reason.as_str().to_owned()
}

/// The name of the participant on this host.
pub(crate) fn named(host: &str) -> ParticipantId {
    match ParticipantId::new(host) {
        Ok(name) => name,
        Err(error) => unreachable!("host name is not a valid participant name: {error}"),
    }
}
