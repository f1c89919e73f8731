//! The requests of initiators and the outcomes that they received. The final checks compare the state of a
//! run with this ledger.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::{ParticipantId, TransactionId};

use super::bank::Changes;
use super::history::{Answer, History, Invocation};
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
    pub(crate) branches: BTreeMap<ParticipantId, Changes>,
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

    /// Records a submission.
    pub(crate) fn submit(
        &self,
        host: &str,
        transaction: TransactionId,
        branches: &BTreeMap<ParticipantId, Changes>,
    ) -> Invocation {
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
    pub(crate) fn check_visible(&self, answer: &unanimo_client::Answer) {
        if answer.decision.is_commit() {
            self.decided.check_visible(answer.transaction, &answer.unapplied);
        }
    }

    /// Checks that the answer to a commit has the result of each branch.
    pub(crate) fn check_results(
        &self,
        answer: &unanimo_client::Answer,
        branches: &BTreeMap<ParticipantId, Changes>,
    ) {
        let transaction = answer.transaction;
        for (member, changes) in branches.iter().filter(|_| answer.decision.is_commit()) {
            let (received, given) = (answer.results.get(member), changes.result(transaction));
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

    /// Whether an initiator has received this transaction's outcome.
    pub(crate) fn has_outcome(&self, transaction: TransactionId) -> bool {
        let requested = self.lock();
        let answers = requested
            .get(&transaction)
            .map(|requested| requested.answers.as_slice());
        answers.unwrap_or_default().iter().any(Answer::is_outcome)
    }

    pub(crate) fn all(&self) -> BTreeMap<TransactionId, RequestedTransaction> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TransactionId, RequestedTransaction>> {
        self.requested.lock()
    }
}

struct BranchList<'a>(&'a BTreeMap<ParticipantId, Changes>);

impl std::fmt::Display for BranchList<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (participant, changes) in self.0 {
            write!(
                f,
                "{participant}[{}] ",
                String::from_utf8_lossy(&changes.encode())
            )?;
        }
        Ok(())
    }
}
