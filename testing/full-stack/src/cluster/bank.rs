//! The service of each participant: accounts in a table that loses unsynced changes in a crash.
//!
//! This is not the reference bank of `examples/bank-transfer`. That bank shows one correct way to write a
//! service, and this one has to drive the participant library through several. So the seed chooses the pauses
//! inside each call, and whether commits are synced singly or in groups. This bank also takes part in the
//! checks: it reports each decision that it receives, and records each time it applies a change, so that the
//! run detects duplicates.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::participant::must_apply;
use unanimo_core::{Output, ParticipantId, Reason, Timestamp};
use unanimo_participant::{Bytes, Durable, Preparation, ResourceError, ResourceManager, TransactionId};
use unanimo_table::{Batch, MemoryTable, Table, TableError};

use crate::decision_observer::DecisionObserver;
use crate::draw::SeededRng;
use crate::notes::Notes;

const ACCOUNT: &str = "account/";
const APPLIED: &str = "applied/";

/// An operation: the change of each account. Without changes it is read-only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes(pub(crate) BTreeMap<u64, i64>);

/// A request: the operation of each member.
pub(crate) type Branches = BTreeMap<ParticipantId, Changes>;

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (account, by)) in self.0.iter().enumerate() {
            write!(f, "{}{account}:{by}", if index == 0 { "" } else { " " })?;
        }
        Ok(())
    }
}

/// The No that a bank gives in some transactions for no reason of its own, so that keys need further attempts.
pub(crate) fn accident(transaction: TransactionId) -> Option<Preparation> {
    match transaction.as_u128() % 101 {
        0..5 => Some(Reason::busy("the account is locked").into()),
        5..7 => Some(Reason::failed("the bank has a defect").into()),
        _ => None,
    }
}

impl Changes {
    /// A JSON string, so that the client and the gateway send the same bytes.
    pub(crate) fn encode(&self) -> Bytes {
        format!("\"{self}\"").into()
    }

    /// The result of a one-shot branch with these changes. Half of the transactions have results.
    pub(crate) fn result(&self, transaction: TransactionId) -> Option<Output> {
        let has_result = !self.0.is_empty() && transaction.as_u128().is_multiple_of(2);
        has_result.then(|| Output::new(self.encode()))
    }

    /// The Yes of a branch that holds these changes.
    pub(crate) fn yes(&self, transaction: TransactionId) -> Preparation {
        let redo = self.encode();
        match self.result(transaction) {
            Some(result) => Preparation::YesWith { redo, result },
            None => Preparation::Yes { redo },
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?.trim_matches('"');
        let change = |word: &str| {
            let (account, by) = word.split_once(':')?;
            Some((account.parse().ok()?, by.parse().ok()?))
        };
        text.split_whitespace()
            .map(change)
            .collect::<Option<_>>()
            .map(Self)
    }
}

/// A bank's persistent data, which survives restarts of the process. A clone is another handle.
#[derive(Clone)]
pub(crate) struct AccountStore {
    pub(crate) table: MemoryTable,
}

impl AccountStore {
    /// Opens accounts with this balance.
    pub(crate) fn new(accounts: u64, balance: i64) -> Result<Self, TableError> {
        let table = MemoryTable::new();
        let mut batch = Batch::new();
        let mut opening = Changes::default();
        for account in 0..accounts {
            batch.put(format!("{ACCOUNT}{account}"), balance.to_string());
            opening.0.insert(account, balance);
        }
        batch.put(format!("{APPLIED}{}", Self::opening()), opening.encode());
        table.apply(batch)?;
        table.checkpoint()?;
        Ok(Self { table })
    }

    /// The id under which the opening balances are recorded.
    pub(crate) fn opening() -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(0), 0)
    }

    fn balance(&self, account: u64) -> Result<Option<i64>, TableError> {
        let value = self.table.get(format!("{ACCOUNT}{account}").as_bytes())?;
        Ok(value.and_then(|value| String::from_utf8(value).ok()?.parse().ok()))
    }

    fn is_applied(&self, transaction: TransactionId) -> Result<bool, TableError> {
        let mark = self.table.get(format!("{APPLIED}{transaction}").as_bytes())?;
        Ok(mark.is_some())
    }

    /// Applies changes, and appends them to the transaction's record, so that a duplicate is visible. Returns
    /// the accounts with a negative balance.
    pub(crate) fn apply(
        &self,
        transaction: TransactionId,
        changes: &Changes,
    ) -> Result<BTreeMap<u64, i64>, TableError> {
        let mut batch = Batch::new();
        let (mut made, mut below) = (Changes::default(), BTreeMap::new());
        for (account, by) in &changes.0 {
            let before = self.balance(*account)?.unwrap_or_default();
            let after = before + by;
            if after < 0 {
                below.insert(*account, after);
            }
            batch.put(format!("{ACCOUNT}{account}"), after.to_string());
            made.0.insert(*account, after - before);
        }
        let key = format!("{APPLIED}{transaction}");
        let mut lines = self.table.get(key.as_bytes())?.unwrap_or_default();
        if !lines.is_empty() {
            lines.push(b'\n');
        }
        lines.extend_from_slice(&made.encode());
        batch.put(key, lines);
        self.table.apply(batch)?;
        Ok(below)
    }

    pub(crate) fn balances(&self) -> Result<BTreeMap<u64, i64>, TableError> {
        let mut balances = BTreeMap::new();
        for account in 0.. {
            let Some(balance) = self.balance(account)? else {
                break;
            };
            balances.insert(account, balance);
        }
        Ok(balances)
    }

    /// Every applied transaction, with one entry for each time it was applied. Includes the record of the
    /// opening balances.
    pub(crate) fn applied(&self) -> Result<BTreeMap<TransactionId, Vec<Changes>>, TableError> {
        let marks = self
            .table
            .scan(APPLIED.as_bytes(), Some(b"applied0"), usize::MAX)?;
        let applied = |(key, value): (Vec<u8>, Vec<u8>)| {
            let transaction = std::str::from_utf8(&key[APPLIED.len()..]).ok()?.parse().ok()?;
            let times = value.split(|byte| *byte == b'\n').map(Changes::decode);
            Some((transaction, times.collect::<Option<_>>()?))
        };
        Ok(marks.into_iter().filter_map(applied).collect())
    }
}

/// The bank during one run of a participant's process: the persistent data, and the holds of prepared
/// branches.
#[derive(Clone)]
pub(crate) struct Bank {
    name: Arc<str>,
    store: AccountStore,
    notes: Notes,
    decided: DecisionObserver,
    shared: Arc<Mutex<BankState>>,
    /// Maximum duration of each simulated pause in a call.
    pause: Duration,
    /// Whether commits are synced in groups.
    syncs_commits: bool,
}

struct BankState {
    holds: BTreeMap<TransactionId, Changes>,
    /// Branches that recovery has restored. Their Prepared records are therefore durable.
    promised: BTreeSet<TransactionId>,
    /// Applied changes without a checkpoint. A crash may lose them, so the amounts that they credit cannot be
    /// spent yet.
    unsynced: BTreeMap<TransactionId, Changes>,
    rng: SeededRng,
}

impl Bank {
    pub(crate) fn new(
        name: &str,
        store: AccountStore,
        decided: DecisionObserver,
        mut rng: SeededRng,
        pause: Duration,
    ) -> Self {
        let syncs_commits = rng.between(0, 1) == 1;
        let shared = BankState {
            holds: BTreeMap::new(),
            promised: BTreeSet::new(),
            unsynced: BTreeMap::new(),
            rng,
        };
        Self {
            name: name.into(),
            store,
            notes: decided.notes(),
            decided,
            shared: Arc::new(Mutex::new(shared)),
            pause,
            syncs_commits,
        }
    }

    /// Transactions with holds.
    pub(crate) fn holds(&self) -> Vec<TransactionId> {
        self.lock().holds.keys().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BankState> {
        self.shared.lock()
    }

    async fn simulate_work(&self) {
        let max_micros = self.pause.as_micros() as u64;
        let pause = self.lock().rng.between(0, max_micros);
        tokio::time::sleep(Duration::from_micros(pause)).await;
    }

    fn trace(&self, transaction: TransactionId, what: &str) {
        self.notes.trace(&self.name, format!("{transaction} {what}"));
    }

    /// Whether the balances suffice for these changes in addition to all holds.
    fn covers(&self, shared: &BankState, changes: &Changes) -> Result<bool, ResourceError> {
        for (account, by) in &changes.0 {
            let Some(balance) = self.store.balance(*account).map_err(resource_error)? else {
                return Ok(false);
            };
            let held = shared.holds.values().filter_map(|held| held.0.get(account));
            let promised: i64 = held.filter(|by| **by < 0).sum();
            let unsynced = shared
                .unsynced
                .values()
                .filter_map(|unsynced| unsynced.0.get(account));
            let unspendable: i64 = unsynced.filter(|by| **by > 0).sum();
            if *by < 0 && balance + promised - unspendable + by < 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn apply(&self, transaction: TransactionId, changes: &Changes) -> Result<(), ResourceError> {
        for (account, balance) in self.store.apply(transaction, changes).map_err(resource_error)? {
            let what = format!(
                "{} has {balance} in account {account} after {transaction}",
                self.name
            );
            self.notes.record_violation("overdrawn", what);
        }
        Ok(())
    }
}

impl ResourceManager for Bank {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.simulate_work().await;
        let no = |reason: &str| {
            Ok(Preparation::No {
                reason: reason.to_owned(),
            })
        };
        let Some(changes) = Changes::decode(&operation) else {
            return no("not understood");
        };
        if changes.0.is_empty() {
            self.trace(transaction, "only reads");
            return Ok(Preparation::ReadOnly);
        }
        if let Some(no) = accident(transaction) {
            return Ok(no);
        }
        let mut shared = self.lock();
        if !self.covers(&shared, &changes)? {
            drop(shared);
            self.notes.count("refused_by_a_service");
            self.trace(transaction, "is refused: insufficient funds");
            return no("not enough");
        }
        let held = shared.holds.entry(transaction).or_default();
        for (account, by) in changes.0 {
            *held.0.entry(account).or_default() += by;
        }
        let yes = held.yes(transaction);
        drop(shared);
        self.trace(transaction, "is prepared");
        Ok(yes)
    }

    async fn extend(
        &self,
        transaction: TransactionId,
        _: Bytes,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.prepare(transaction, operation).await
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.decided.check_received(&self.name, transaction, true);
        self.simulate_work().await;
        let changes = Changes::decode(&redo).unwrap_or_default();
        let is_applied = self.store.is_applied(transaction).map_err(resource_error)?;
        if is_applied {
            self.notes.count("commit_repeated_after_a_crash");
        }
        if must_apply(is_applied) {
            self.apply(transaction, &changes)?;
            self.lock().unsynced.insert(transaction, changes);
            self.decided.note_visible(&self.name, transaction);
            self.trace(transaction, "is applied");
        }
        if self.syncs_commits {
            self.lock().holds.remove(&transaction);
            return Ok(Durable::AfterSync);
        }
        // A crash during this pause may lose the changes, which are not checkpointed yet.
        self.simulate_work().await;
        self.store.table.checkpoint().map_err(resource_error)?;
        let mut shared = self.lock();
        shared.holds.remove(&transaction);
        shared.unsynced.remove(&transaction);
        Ok(Durable::Already)
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        self.store.table.checkpoint().map_err(resource_error)?;
        self.lock().unsynced.clear();
        self.notes.count("commits_synced");
        // Simulates the duration of the sync. Commits in the meantime wait for the next sync.
        self.simulate_work().await;
        Ok(())
    }

    async fn abort(&self, transaction: TransactionId, _: Option<Bytes>) -> Result<(), ResourceError> {
        let promised = self.lock().promised.contains(&transaction);
        if promised {
            // Only a decision may release a branch with a durable Prepared record (R3). The bank knows of
            // that record only for restored branches, so it checks only those: a new branch may also be
            // released because its deadline has passed.
            self.decided.check_released(&self.name, transaction);
        }
        self.simulate_work().await;
        if self.store.is_applied(transaction).map_err(resource_error)? {
            let what = format!(
                "{} was asked to abort {transaction}, which it has committed",
                self.name
            );
            self.notes.record_violation("aborted_after_commit", what);
        }
        self.lock().holds.remove(&transaction);
        self.trace(transaction, "is released");
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        if self.store.is_applied(transaction).map_err(resource_error)? {
            return Ok(());
        }
        let changes = Changes::decode(&redo).unwrap_or_default();
        let mut shared = self.lock();
        shared.holds.insert(transaction, changes);
        shared.promised.insert(transaction);
        drop(shared);
        self.notes.count("promise_restored");
        self.trace(transaction, "is restored");
        Ok(())
    }
}

fn resource_error(error: TableError) -> ResourceError {
    ResourceError::failed(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_application_is_recorded() {
        let store = AccountStore::new(2, 10).unwrap();
        let transaction = TransactionId::new(Timestamp::from_unix_ms(1), 1);
        let changes = Changes(BTreeMap::from([(0, -4), (1, 4)]));
        assert_eq!(store.apply(transaction, &changes).unwrap(), BTreeMap::new());
        assert_eq!(
            store.applied().unwrap()[&transaction],
            std::slice::from_ref(&changes)
        );
        store.apply(transaction, &changes).unwrap();
        assert_eq!(
            store.applied().unwrap()[&transaction],
            [changes.clone(), changes.clone()]
        );
        assert_eq!(store.balances().unwrap(), BTreeMap::from([(0, 2), (1, 18)]));
        assert_eq!(
            store.apply(transaction, &changes).unwrap(),
            BTreeMap::from([(0, -2)])
        );
        let opening = Changes(BTreeMap::from([(0, 10), (1, 10)]));
        assert_eq!(store.applied().unwrap()[&AccountStore::opening()], [opening]);
    }

    #[test]
    fn changes_round_trip() {
        let changes = Changes(BTreeMap::from([(0, -5), (3, 5)]));
        assert_eq!(Changes::decode(&changes.encode()), Some(changes));
        assert_eq!(Changes::decode(b""), Some(Changes::default()));
        assert_eq!(Changes::decode(b"garbage"), None);
    }
}
