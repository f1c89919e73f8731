//! Checks decisions where they are made: a transaction is decided once any node has applied its record, and
//! no crash may revoke the decision. A reported outcome has to be on the disks of a quorum, and a Commit
//! requires a durable Prepared record at every member that writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::{Decision, Members, TransactionId};
use unanimo_proto::storage::decode_decision_record;
use unanimo_table::{Batch, Entry, Table, TableError};

use crate::environment::disk::WatchedDisk;
use crate::environment::failure::FailingTable;
use crate::notes::Notes;

/// Key prefix of decision records; defined by the coordinator.
const RECORD: u8 = b'd';

/// All decisions of a run, observed at every node. A clone is another handle.
#[derive(Clone)]
pub(crate) struct DecisionObserver {
    notes: Notes,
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
        logs: impl IntoIterator<Item = WatchedDisk>,
        journals: BTreeMap<String, WatchedDisk>,
    ) -> Self {
        Self {
            notes,
            decisions: Arc::default(),
            writers: Arc::default(),
            visible: Arc::default(),
            logs: logs.into_iter().collect(),
            journals: Arc::new(journals),
        }
    }

    /// Records which participants a transaction writes to, and which therefore have to prepare.
    pub(crate) fn expect(&self, transaction: TransactionId, writers: Vec<String>) {
        lock(&self.writers).entry(transaction).or_insert(writers);
    }

    pub(crate) fn notes(&self) -> Notes {
        self.notes.clone()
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

    /// Records that readers at a participant see the effects of a commit.
    pub(crate) fn note_visible(&self, participant: &str, transaction: TransactionId) {
        lock(&self.visible).insert((transaction, participant.to_owned()));
    }

    /// Called when an initiator hears of a commit. Checks that it has been visible at each writing member
    /// that the answer does not name.
    pub(crate) fn check_visible(&self, transaction: TransactionId, unapplied: &Members) {
        let writers = lock(&self.writers).get(&transaction).cloned().unwrap_or_default();
        for name in writers {
            if unapplied.iter().any(|member| member.as_str() == name) {
                self.notes.count("answered_with_an_unapplied_member");
            } else if !lock(&self.visible).contains(&(transaction, name.clone())) {
                let what = format!("{transaction} is reported as applied at {name}, where a read misses it");
                self.notes.record_violation("answered_before_applied", what);
            }
        }
    }

    /// Checks that each writing member of a committed transaction has a durable record with the transaction's
    /// id (R3).
    fn check_promised(&self, transaction: TransactionId) {
        let writers = lock(&self.writers).get(&transaction).cloned().unwrap_or_default();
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
    fn apply(&self, node: &str, key: &[u8], value: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
        let transaction = transaction_of(key)?;
        let decision = decode_decision_record(value)?.decision;
        let known = self.get(transaction);
        if known.is_none() && decision.is_commit() {
            self.check_promised(transaction);
        }
        let known = known.unwrap_or_else(|| {
            self.lock().insert(transaction, decision.clone());
            decision.clone()
        });
        if known != decision {
            let what =
                format!("conflicting decisions for {transaction}: {decision:?} at {node}, {known:?} earlier");
            self.notes.record_violation("two_decisions", what);
        }
        Ok(())
    }

    /// Records a decision as if a node had applied it.
    #[cfg(test)]
    pub(crate) fn insert_decision(&self, transaction: TransactionId, decision: Decision) {
        self.lock().insert(transaction, decision);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TransactionId, Decision>> {
        lock(&self.decisions)
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock()
}

/// The transaction in a decision record's key.
pub(crate) fn transaction_of(key: &[u8]) -> Result<TransactionId, Box<dyn std::error::Error>> {
    let bits: [u8; 16] = key[1..].try_into()?;
    Ok(TransactionId::from_u128(u128::from_be_bytes(bits))?)
}

/// A wrapper around one node's decision table that reports each applied decision to the observer.
pub(crate) struct WatchedTable {
    pub(crate) node: Arc<str>,
    pub(crate) table: FailingTable,
    pub(crate) decided: DecisionObserver,
}

impl Table for WatchedTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.table.get(key)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        for (key, value) in batch.changes().filter(|(key, _)| key.first() == Some(&RECORD)) {
            let Some(value) = value else {
                self.decided.notes.count("decision_forgotten");
                continue;
            };
            if let Err(error) = self.decided.apply(&self.node, key, value) {
                let what = format!(
                    "{} applied an unreadable decision with the key {key:02x?}: {error}",
                    self.node
                );
                self.decided.notes.record_violation("unreadable", what);
            }
        }
        self.table.apply(batch)
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        self.table.scan(from, until, limit)
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.table.checkpoint()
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

    fn record(decision: Decision) -> Vec<u8> {
        use unanimo_core::table::DecisionRecord;
        let record = DecisionRecord {
            decision,
            request_hash: unanimo_core::RequestHash::NONE,
            members: unanimo_core::Members::default(),
            unacknowledged: unanimo_core::Members::default(),
            decided_at: Timestamp::from_unix_ms(1),
            recorded: Timestamp::default(),
            results: Default::default(),
        };
        unanimo_proto::storage::encode_decision_record(&record)
    }

    fn key(transaction: TransactionId) -> Vec<u8> {
        [&[RECORD], transaction.as_u128().to_be_bytes().as_slice()].concat()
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
            observer
                .apply("c1", &key(transaction), &record(Decision::Commit))
                .unwrap();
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
        let key = key(transaction);
        observer.apply("c1", &key, &record(Decision::Commit)).unwrap();
        observer.apply("c2", &key, &record(Decision::Commit)).unwrap();
        assert_eq!(observer.notes.violations(), []);
        let abort = Decision::Abort(AbortReason::Requested);
        observer.apply("c3", &key, &record(abort)).unwrap();
        assert_eq!(observer.notes.violations()[0].kind, "two_decisions");
    }
}
