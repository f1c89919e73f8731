//! The library's SQL in a decision on reservations, with a data folder and with a shared journal.
//!
//! The SQL transaction sets an *intent* in the reservation's row before the service's method runs, and clears
//! it before the commit. So another SQL transaction sees an intent only if the method has run its own commit.

use unanimo_core::participant::must_apply;
use unanimo_participant::TransactionId;
use unanimo_participant::database::reservations::Member;

use crate::branch::table::list;
use crate::names::Names;

/// The columns of a [`LockedRow`]: transaction, operation, whether it is undecided (null without a
/// reservation), whether it had an intent.
pub(super) type Columns = (String, Option<Vec<u8>>, Option<bool>, bool);

/// The row of a reservation, as it was before this SQL transaction locked it.
pub(super) struct LockedRow {
    pub(super) member: Member,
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
            member: Member::new(transaction.parse().ok()?, operation.unwrap_or_default()),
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

/// Single statements on the rows of a batch.
pub(super) struct DecisionStatements {
    /// Locks and reads each [`LockedRow`].
    pub(super) lock: String,
    pub(super) set_intent: String,
    /// With this an operator lets the decision run again.
    pub(super) clear_intent: String,
    pub(super) confirm: String,
    /// Leaves a committed row unchanged.
    pub(super) cancel: String,
}

impl DecisionStatements {
    pub(super) fn new(names: &Names, batch: &[TransactionId]) -> Self {
        let filter = format!(
            "participant = '{}' and transaction in ({})",
            names.owner(),
            list(batch)
        );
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
            cancel: format!("delete unanimo_branches from {table} where {undecided}"),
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
