//! The library's SQL in a decision on reservations, with a data folder and with a shared journal.
//!
//! The SQL transaction sets an *intent* in the reservation's row before the service's method runs, and clears
//! it before the commit. So another SQL transaction sees an intent only if the method has run its own commit.

use std::iter::repeat;

use mysql_async::Params;
use unanimo_core::participant::must_apply;
use unanimo_participant::TransactionId;

use super::confirm_queue::MAX_BATCH;
use crate::branch::database::DECISION_LOCK_TIMEOUTS;
use crate::connections::session::{BEGIN, ROLLBACK};
use crate::names::Names;

/// The columns of a [`LockedRow`]: transaction, operation, whether it is undecided (null without a
/// reservation), whether it had an intent.
pub(super) type Columns = (Vec<u8>, Option<Vec<u8>>, Option<bool>, bool);

/// The row of a reservation, as it was before this SQL transaction locked it.
pub(super) struct LockedRow {
    pub(super) transaction: Vec<u8>,
    pub(super) operation: Vec<u8>,
    pub(super) state: RowState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RowState {
    Reserved,
    /// The row has an intent: an unknown part of a decision has taken effect.
    PartlyApplied,
    Committed,
}

impl LockedRow {
    /// None if the reservation is missing or cancelled.
    pub(super) fn new((transaction, operation, is_undecided, has_intent): Columns) -> Option<Self> {
        Some(Self {
            transaction,
            operation: operation.unwrap_or_default(),
            state: match (is_undecided?, has_intent) {
                (true, false) => RowState::Reserved,
                (true, true) => RowState::PartlyApplied,
                (false, _) => RowState::Committed,
            },
        })
    }

    /// Whether the service's method has to run.
    pub(super) fn must_apply(&self) -> bool {
        must_apply(self.state != RowState::Reserved)
    }
}

/// The statements for one reservation. Their parameter is its [`key`].
pub(super) struct DecisionStatements {
    /// Begins an SQL transaction, locks and reads a [`LockedRow`], and sets the intent.
    pub(super) lock: String,
    pub(super) confirm: String,
    /// Leaves a committed row unchanged.
    pub(super) cancel: String,
    clear_intent: String,
}

/// The statements for a group commit. Their parameters are [`batch_keys`].
pub(super) struct BatchStatements {
    /// Begins an SQL transaction, and locks and reads each [`LockedRow`] that no other SQL transaction has
    /// locked.
    pub(super) lock: String,
    /// Also disables lock waits, until `confirm` or `roll_back`. `lock` must not disable them, because it
    /// would then fail at a locked row instead of skipping it.
    pub(super) set_intents: String,
    pub(super) clear_intents: String,
    pub(super) confirm: String,
    /// Has no parameters.
    pub(super) roll_back: String,
}

impl DecisionStatements {
    pub(super) fn new(names: &Names) -> Self {
        let rows = RowStatements::new(names, 1);
        Self {
            lock: format!("{BEGIN}; {}; {}", rows.lock, rows.set_intent),
            confirm: rows.confirm,
            cancel: rows.cancel,
            clear_intent: rows.clear_intent,
        }
    }

    /// The statement with which an operator lets the decision run again.
    pub(super) fn clear_intent(&self, transaction: TransactionId) -> String {
        self.clear_intent.replace('?', &format!("'{transaction}'"))
    }
}

impl BatchStatements {
    pub(super) fn new(names: &Names) -> Self {
        let rows = RowStatements::new(names, MAX_BATCH);
        let no_waits = "set innodb_lock_wait_timeout = 0, lock_wait_timeout = 0";
        Self {
            lock: format!("{BEGIN}; {} skip locked", rows.lock),
            set_intents: format!("{}; {no_waits}", rows.set_intent),
            clear_intents: rows.clear_intent,
            confirm: format!("{}; set {DECISION_LOCK_TIMEOUTS}", rows.confirm),
            roll_back: format!("{ROLLBACK}; set {DECISION_LOCK_TIMEOUTS}"),
        }
    }
}

/// The parameter that selects one transaction.
pub(super) fn key(transaction: TransactionId) -> Params {
    (transaction.to_string(),).into()
}

/// The parameters that select these transactions. Padded with nulls, so that one statement serves all batch
/// sizes.
pub(super) fn batch_keys(transactions: impl Iterator<Item = TransactionId>) -> Params {
    let keys = transactions.map(|transaction| Some(transaction.to_string()));
    keys.chain(repeat(None))
        .take(MAX_BATCH)
        .collect::<Vec<_>>()
        .into()
}

/// Single statements on the rows of a fixed number of transactions.
struct RowStatements {
    lock: String,
    set_intent: String,
    clear_intent: String,
    confirm: String,
    cancel: String,
}

impl RowStatements {
    fn new(names: &Names, count: usize) -> Self {
        let (participant, keys) = (names.owner(), vec!["?"; count].join(", "));
        let filter = format!("participant = '{participant}' and transaction in ({keys})");
        match names.shares_journal {
            false => Self::of_branches(names, &filter),
            true => Self::of_promises(&filter),
        }
    }

    /// With a data folder the intent replaces `started_by`.
    fn of_branches(names: &Names, filter: &str) -> Self {
        let (table, intent) = ("unanimo_branches force index (primary)", "started_by = 'intent'");
        let no_intent = format!("started_by = '{}'", names.incarnation);
        let undecided = format!("{filter} and commits = 0");
        // A retry also changes the row, so that it returns only when the first commit is durable.
        let mark = format!("commits = commits + 1, {no_intent}");
        Self {
            lock: format!(
                "select transaction, operation, commits = 0, {intent} from {table} where {filter} for update"
            ),
            set_intent: format!("update {table} set {intent} where {undecided}"),
            clear_intent: format!("update {table} set {no_intent} where {undecided}"),
            confirm: format!("update {table} set {mark} where {filter}"),
            cancel: format!("delete from unanimo_branches where {undecided}"),
        }
    }

    /// In a shared journal the intent is `is_committed` in a row that is still undecided. After the decision
    /// the row stays until its id is closed, so that late messages are recognised.
    fn of_promises(filter: &str) -> Self {
        let (table, is_waiting) = (
            "unanimo_promises force index (primary)",
            "waiting_since is not null",
        );
        let undecided = format!("{filter} and {is_waiting}");
        let end = "waiting_since = null, record = null, operation = null";
        let mark = format!("{end}, is_committed = true");
        Self {
            lock: format!(
                "select transaction, operation, {is_waiting}, is_committed from {table} \
                 where {filter} and (is_committed or {is_waiting}) for update"
            ),
            set_intent: format!("update {table} set is_committed = true where {undecided}"),
            clear_intent: format!("update {table} set is_committed = false where {undecided}"),
            confirm: format!("update {table} set {mark} where {filter}"),
            cancel: format!("update {table} set {end}, is_committed = false where {undecided}"),
        }
    }
}
