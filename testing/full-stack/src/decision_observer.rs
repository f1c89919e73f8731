//! Checks decisions where they are made: a transaction is decided once any node has applied its record, and
//! no crash may revoke the decision. A reported outcome has to be on the disks of a quorum, and a Commit
//! requires a durable Prepared record at every member that writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::{Decision, Members, ParticipantId, TransactionId};

use crate::environment::disk::WatchedDisk;
use crate::notes::Notes;
use crate::retention_observer::RetentionObserver;

/// All decisions of a run, observed at every node. A clone is another handle.
#[derive(Clone)]
pub(crate) struct DecisionObserver {
    notes: Notes,
    retention: RetentionObserver,
    /// The participants whose registration any node has applied.
    registered: Arc<Mutex<BTreeSet<String>>>,
    decisions: Arc<Mutex<BTreeMap<TransactionId, Decision>>>,
    /// The members that have to prepare, by transaction.
    writers: Arc<Mutex<BTreeMap<TransactionId, Vec<String>>>>,
    /// The commits whose effects have been visible, with the participant.
    visible: Arc<Mutex<BTreeSet<(TransactionId, String)>>>,
    /// The coordinators' Raft logs, and the participants' journals by name.
    logs: Arc<[WatchedDisk]>,
    journals: Arc<BTreeMap<String, WatchedDisk>>,
}

impl DecisionObserver {
    pub(crate) fn new(
        notes: Notes,
        window: Duration,
        logs: impl IntoIterator<Item = WatchedDisk>,
        journals: BTreeMap<String, WatchedDisk>,
    ) -> Self {
        Self {
            retention: RetentionObserver::new(notes.clone(), window),
            notes,
            registered: Arc::default(),
            decisions: Arc::default(),
            writers: Arc::default(),
            visible: Arc::default(),
            logs: logs.into_iter().collect(),
            journals: Arc::new(journals),
        }
    }

    /// Records which participants a transaction writes to, and which therefore have to prepare.
    pub(crate) fn expect(&self, transaction: TransactionId, writers: Vec<String>) {
        self.writers.lock().entry(transaction).or_insert(writers);
    }

    pub(crate) fn notes(&self) -> Notes {
        self.notes.clone()
    }

    pub(crate) fn retention(&self) -> &RetentionObserver {
        &self.retention
    }

    pub(crate) fn note_registered(&self, participant: &str) {
        self.registered.lock().insert(participant.to_owned());
    }

    pub(crate) fn are_registered<'a>(&self, mut members: impl Iterator<Item = &'a ParticipantId>) -> bool {
        members.all(|member| self.registered.lock().contains(member.as_str()))
    }

    pub(crate) fn get(&self, transaction: TransactionId) -> Option<Decision> {
        self.lock().get(&transaction).cloned()
    }

    /// Called when a process receives or acts on an outcome. Checks that the outcome matches the decision,
    /// and is on the disks of a quorum (R2).
    pub(crate) fn check_received(&self, host: &str, transaction: TransactionId, commit: bool) {
        let decision = self.get(transaction);
        if decision.as_ref().map(Decision::is_commit) != Some(commit) {
            let word = if commit { "Commit" } else { "Abort" };
            let what = format!("{host} received {word} for {transaction}, but the decision is {decision:?}");
            self.notes.record_violation("received_before_decided", what);
        }
        let durable = self
            .logs
            .iter()
            .filter(|log| log.has_durable(transaction))
            .count();
        if durable * 2 <= self.logs.len() {
            let nodes = self.logs.len();
            let what = format!(
                "{host} received the outcome of {transaction}, which is on the disks of {durable} of {nodes} nodes"
            );
            self.notes.record_violation("received_before_durable", what);
        }
    }

    /// Called when a participant gives up a promise. That needs an Abort (R3), or an id that was closed without
    /// a decision, and so can never commit.
    pub(crate) fn check_released(&self, host: &str, transaction: TransactionId) {
        if self.get(transaction).is_some() || !self.retention.is_closed(transaction) {
            self.check_received(host, transaction, false);
        }
    }

    /// Records that readers at a participant see the effects of a commit.
    pub(crate) fn note_visible(&self, participant: &str, transaction: TransactionId) {
        self.visible.lock().insert((transaction, participant.to_owned()));
    }

    /// Called when an initiator hears of a commit. Checks that it has been visible at each writing member
    /// that the answer does not name.
    pub(crate) fn check_visible(&self, transaction: TransactionId, unapplied: &Members) {
        let writers = self.writers.lock().get(&transaction).cloned().unwrap_or_default();
        for name in writers {
            if unapplied.iter().any(|member| member.as_str() == name) {
                self.notes.count("answered_with_an_unapplied_member");
            } else if !self.visible.lock().contains(&(transaction, name.clone())) {
                let what = format!("{transaction} is reported as applied at {name}, where a read misses it");
                self.notes.record_violation("answered_before_applied", what);
            }
        }
    }

    /// Checks that each writing member of a committed transaction has a durable record with the transaction's
    /// id (R3).
    fn check_promised(&self, transaction: TransactionId) {
        let writers = self.writers.lock().get(&transaction).cloned().unwrap_or_default();
        let has_promised = |name: &&String| {
            let journal = self.journals.get(*name);
            journal.is_some_and(|journal| journal.has_durable(transaction))
        };
        for name in writers.iter().filter(|name| !has_promised(name)) {
            let what = format!("{transaction} is committed without a durable Prepared record at {name}");
            self.notes.record_violation("committed_before_promised", what);
        }
    }

    /// Records a decision that a node applies. The first one is final (R1).
    pub(crate) fn apply(&self, node: &str, transaction: TransactionId, decision: Decision) {
        match self.get(transaction) {
            None => {
                if decision.is_commit() {
                    self.check_promised(transaction);
                }
                self.retention.record(transaction);
                self.lock().insert(transaction, decision);
            }
            Some(known) if known != decision => {
                let what = format!(
                    "conflicting decisions for {transaction}: {decision:?} at {node}, {known:?} earlier"
                );
                self.notes.record_violation("two_decisions", what);
            }
            Some(_) => {}
        }
    }

    /// Records that a node forgets a decision. A commit has to be kept until every member has it, because an
    /// inquiry would get Abort (R7).
    pub(crate) fn forget(&self, transaction: TransactionId) {
        if !self.retention.forget(transaction) {
            return;
        }
        if self.get(transaction) != Some(Decision::Commit) {
            return self.notes.count("abort_forgotten");
        }
        self.notes.count("commit_forgotten");
        for name in self.writers.lock().get(&transaction).into_iter().flatten() {
            if !self.visible.lock().contains(&(transaction, name.clone())) {
                let what = format!("the commit of {transaction} is forgotten before {name} has applied it");
                self.notes.record_violation("forgotten_before_applied", what);
            }
        }
    }

    /// Records a decision as if a node had applied it.
    #[cfg(test)]
    pub(crate) fn insert_decision(&self, transaction: TransactionId, decision: Decision) {
        self.lock().insert(transaction, decision);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TransactionId, Decision>> {
        self.decisions.lock()
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{AbortReason, Timestamp};
    use unanimo_journal::Disk;

    use super::*;
    use crate::environment::clock::EPOCH;
    use crate::environment::failure::{Failure, Part};

    fn fixture() -> (DecisionObserver, TransactionId) {
        let observer = DecisionObserver::new(
            Notes::new(false),
            Duration::ZERO,
            logs(&["c1"]),
            logs(&["p1"]).map(with_host_name).collect(),
        );
        let transaction = TransactionId::new(Timestamp::from_unix_ms(EPOCH.as_millis() as u64), 1);
        (observer, transaction)
    }

    fn logs(names: &[&str]) -> impl Iterator<Item = WatchedDisk> {
        let failure = |name: &&str| Failure::new(&Notes::new(false), &(*name).into(), Part::Journal);
        names
            .iter()
            .map(failure)
            .map(WatchedDisk::new)
            .collect::<Vec<_>>()
            .into_iter()
    }

    fn with_host_name(disk: WatchedDisk) -> (String, WatchedDisk) {
        (disk.failure.host.to_string(), disk)
    }

    /// Writes a record about a transaction, with or without a sync.
    fn write(disk: &WatchedDisk, transaction: TransactionId, sync: bool) {
        let file = disk.create(&disk.list().unwrap().len().to_string()).unwrap();
        file.write_at(&transaction.as_u128().to_be_bytes(), 0).unwrap();
        if sync {
            file.sync_data().unwrap();
        }
    }

    fn kinds(observer: &DecisionObserver) -> Vec<String> {
        let violations = observer.notes.violations();
        violations.into_iter().map(|violation| violation.kind).collect()
    }

    #[test]
    fn an_outcome_received_before_it_is_on_a_quorum_of_disks_is_a_violation() {
        let (mut observer, transaction) = fixture();
        observer.logs = logs(&["c1", "c2", "c3"]).collect();
        observer.insert_decision(transaction, Decision::Commit);
        write(&observer.logs[0], transaction, true);
        write(&observer.logs[1], transaction, false);
        observer.check_received("i1", transaction, true);
        assert_eq!(kinds(&observer), ["received_before_durable"]);
        write(&observer.logs[1], transaction, true);
        observer.check_received("i1", transaction, true);
        assert_eq!(kinds(&observer).len(), 1);
    }

    #[test]
    fn a_commit_without_a_durable_prepare_is_a_violation() {
        for promised in [true, false] {
            let (observer, transaction) = fixture();
            observer.expect(transaction, vec!["p1".to_owned()]);
            write(&observer.journals["p1"], transaction, promised);
            observer.apply("c1", transaction, Decision::Commit);
            let expected: &[&str] = if promised {
                &[]
            } else {
                &["committed_before_promised"]
            };
            assert_eq!(kinds(&observer), expected);
        }
    }

    #[test]
    fn an_outcome_received_before_the_decision_is_a_violation() {
        let (observer, transaction) = fixture();
        observer.check_received("i1", transaction, true);
        assert_eq!(observer.notes.violations()[0].kind, "received_before_decided");
    }

    #[test]
    fn an_outcome_that_contradicts_the_decision_is_a_violation() {
        let (observer, transaction) = fixture();
        observer.insert_decision(transaction, Decision::Commit);
        write(&observer.logs[0], transaction, true);
        observer.check_received("i1", transaction, true);
        assert_eq!(observer.notes.violations(), []);
        observer.check_received("i1", transaction, false);
        assert_eq!(observer.notes.violations().len(), 1);
    }

    #[test]
    fn a_second_decision_is_a_violation() {
        let (observer, transaction) = fixture();
        observer.apply("c1", transaction, Decision::Commit);
        observer.apply("c2", transaction, Decision::Commit);
        assert_eq!(observer.notes.violations(), []);
        let abort = Decision::Abort(AbortReason::Requested);
        observer.apply("c3", transaction, abort);
        assert_eq!(observer.notes.violations()[0].kind, "two_decisions");
    }

    #[test]
    fn a_commit_is_forgotten_only_after_its_members_have_applied_it() {
        for is_applied in [true, false] {
            let (observer, transaction) = fixture();
            observer.expect(transaction, vec!["p1".to_owned()]);
            observer.apply("c1", transaction, Decision::Commit);
            if is_applied {
                observer.note_visible("p1", transaction);
            }
            observer.forget(transaction);
            let is_found = kinds(&observer).contains(&"forgotten_before_applied".to_owned());
            assert_eq!(is_found, !is_applied);
        }
    }
}
