//! The requests of initiators and the outcomes that they received. The final checks compare the state of a
//! run with this ledger.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::{Decision, TransactionId};

use super::bank::Branches;
use super::history::{Answer, History, Invocation};
use super::reply::Outcome;
use crate::decision_observer::DecisionObserver;
use crate::notes::Notes;

/// All requests. A clone is another handle.
#[derive(Clone)]
pub(crate) struct Ledger {
    notes: Notes,
    decided: DecisionObserver,
    history: History,
    requested: Arc<Mutex<BTreeMap<TransactionId, RequestedTransaction>>>,
}

#[derive(Clone, Debug)]
pub(crate) struct RequestedTransaction {
    pub(crate) branches: Branches,
    /// Number of submissions.
    pub(crate) submitted: u64,
    pub(crate) answers: Vec<Answer>,
}

impl Ledger {
    pub(crate) fn new(decided: DecisionObserver) -> Self {
        Self {
            notes: decided.notes(),
            decided,
            history: History::default(),
            requested: Arc::default(),
        }
    }

    pub(super) fn decided(&self) -> &DecisionObserver {
        &self.decided
    }

    /// The request of a transaction.
    pub(super) fn branches(&self, transaction: TransactionId) -> Option<Branches> {
        Some(self.lock().get(&transaction)?.branches.clone())
    }

    /// Records a submission.
    pub(crate) fn submit(&self, host: &str, transaction: TransactionId, branches: &Branches) -> Invocation {
        let mut requested = self.lock();
        let entry = requested
            .entry(transaction)
            .or_insert_with(|| RequestedTransaction {
                branches: branches.clone(),
                submitted: 0,
                answers: Vec::new(),
            });
        entry.submitted += 1;
        let times = entry.submitted;
        drop(requested);
        let writers = branches.iter().filter(|(_, changes)| !changes.0.is_empty());
        let writers = writers.map(|(participant, _)| participant.to_string());
        self.decided.expect(transaction, writers.collect());
        if times > 1 {
            self.notes.count("submitted_again");
        }
        self.notes.trace(
            host,
            format!("{transaction} is submitted ({times}): {}", BranchList(branches)),
        );
        self.history.invoke(self.notes.now(), transaction, branches)
    }

    /// Checks where the answer to a commit says that it can be read.
    pub(super) fn check_visible(&self, outcome: &Outcome) {
        if outcome.abort.is_none() {
            self.decided
                .check_visible(outcome.transaction, &outcome.unapplied);
        }
    }

    /// Checks that the answer to a one-shot transaction has the recorded cause of its abort, or the result of
    /// each branch of its commit.
    pub(super) fn check_outcome(&self, outcome: &Outcome) {
        let transaction = outcome.transaction;
        if let Some(Decision::Abort(reason)) = self.decided.get(transaction)
            && outcome.cause() != Some(reason.cause())
        {
            let what = format!(
                "{transaction} was aborted with {reason:?}, and the answer has {:?}",
                outcome.abort
            );
            self.notes.record_violation("wrong_cause", what);
        }
        for (member, changes) in self.branches(transaction).unwrap_or_default() {
            let given = changes.result(transaction).filter(|_| outcome.abort.is_none());
            let received = outcome.results.get(&member);
            if received != given.as_ref() {
                let what =
                    format!("{member} gave {given:?} in {transaction}, and the answer has {received:?}");
                self.notes.record_violation("wrong_result", what);
            } else if received.is_some() {
                self.notes.count("result_received");
            }
        }
    }

    /// Records the answer to a call.
    pub(crate) fn complete(
        &self,
        host: &str,
        transaction: TransactionId,
        invoked: &Invocation,
        answer: Answer,
    ) {
        self.history.complete(self.notes.now(), invoked, &answer);
        self.answer(host, transaction, answer);
    }

    /// Records the answer to a call under a key, which has turned out to be about this attempt.
    pub(super) fn answer_attempt(&self, host: &str, attempt: TransactionId, answer: Answer) {
        let branches = self.branches(attempt).unwrap_or_default();
        let invoked = self.history.invoke(self.notes.now(), attempt, &branches);
        self.complete(host, attempt, &invoked, answer);
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// Records an answer that an initiator received about a transaction.
    pub(crate) fn answer(&self, host: &str, transaction: TransactionId, answer: Answer) {
        self.notes
            .trace(host, format!("{transaction} is answered: {answer:?}"));
        self.notes.count(match &answer {
            Answer::Committed => "told_committed",
            Answer::Aborted(_) => "told_aborted",
            Answer::Refused(_) => "told_refused",
            Answer::Unknown(_) => "told_unknown",
        });
        if answer.is_outcome() {
            self.decided
                .check_received(host, transaction, answer == Answer::Committed);
        }
        if let Some(requested) = self.lock().get_mut(&transaction) {
            requested.answers.push(answer);
        }
    }

    pub(crate) fn all(&self) -> BTreeMap<TransactionId, RequestedTransaction> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TransactionId, RequestedTransaction>> {
        self.requested.lock()
    }
}

struct BranchList<'a>(&'a Branches);

impl std::fmt::Display for BranchList<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (participant, changes) in self.0 {
            write!(f, "{participant}[{changes}] ")?;
        }
        Ok(())
    }
}
