//! Keeps the in-flight count, the index of branches in doubt and the statistics consistent with the
//! registry's entries.

use std::sync::Arc;

use unanimo_core::{Branch, BranchPhase, Finish, ParticipantId, Timestamp, TransactionId};

use super::in_flight::InFlightLimit;
use crate::branch::Dependencies;
use crate::branch::entry::Entry;
use crate::branch::in_doubt::BranchesInDoubt;
use crate::statistics::Counters;

pub(super) struct BranchAccounting {
    in_flight: InFlightLimit,
    in_doubt: Arc<BranchesInDoubt>,
    participant: ParticipantId,
    counters: Arc<Counters>,
}

/// The state in which a branch was counted before an input.
pub(super) struct CountedState {
    was_in_flight: bool,
    in_doubt_since: Option<Timestamp>,
    was_finished: bool,
}

impl CountedState {
    /// `reserved` is true if an in-flight slot was just reserved for the branch.
    pub(super) fn of(entry: &Entry, reserved: bool) -> Self {
        Self {
            was_in_flight: reserved || entry.branch.is_in_flight(),
            in_doubt_since: entry.prepared_at(),
            was_finished: entry.branch.is_finished(),
        }
    }
}

impl BranchAccounting {
    pub(super) fn new(dependencies: &Dependencies) -> Self {
        Self {
            in_flight: InFlightLimit::new(dependencies.options.in_flight),
            in_doubt: Arc::clone(&dependencies.in_doubt),
            participant: dependencies.options.name.clone(),
            counters: Arc::clone(&dependencies.counters),
        }
    }

    pub(super) fn in_flight(&self) -> &InFlightLimit {
        &self.in_flight
    }

    /// Updates the counts after an input has changed a branch.
    pub(super) fn note_step(&self, before: CountedState, entry: &Entry, now: Timestamp) {
        let transaction = entry.branch.transaction();
        self.in_flight.update(before.was_in_flight, &entry.branch);
        match (before.in_doubt_since, entry.prepared_at()) {
            (None, Some(since)) => self.in_doubt.note_prepared(transaction, since),
            (Some(since), None) => {
                self.in_doubt.note_resolved(transaction);
                let committed = matches!(entry.branch.phase(), BranchPhase::Committing(_));
                self.counters.record_time_in_doubt(now.since(since), committed);
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
        if !before.was_finished {
            self.count_finish(entry);
        }
    }

    /// Counts a promise of an earlier generation.
    pub(super) fn note_recovered(&self, transaction: TransactionId, since: Timestamp) {
        self.in_flight.add_recovered();
        self.counters.recovered_in_doubt.increment();
        self.in_doubt.note_recovered(transaction, since);
    }

    /// Counts a promise that was read from the shared journal.
    pub(super) fn note_adopted(&self, transaction: TransactionId, since: Timestamp) {
        self.in_flight.add_recovered();
        self.in_doubt.note_prepared(transaction, since);
    }

    /// Stops counting a promise that a newer state in the shared journal has superseded.
    pub(super) fn note_outdated(&self, branch: &Branch) {
        let transaction = branch.transaction();
        self.in_doubt.note_resolved(transaction);
        let unknown = Branch::unknown(transaction);
        self.in_flight.update(branch.is_in_flight(), &unknown);
    }

    fn count_finish(&self, entry: &Entry) {
        let BranchPhase::Finished(finish) = entry.branch.phase() else {
            return;
        };
        let tx = entry.branch.transaction();
        match finish {
            Finish::Committed { .. } => {
                self.counters.committed.increment();
                tracing::debug!(transaction = %tx, participant = %self.participant, "committed");
            }
            Finish::Aborted { reason } => {
                self.counters.aborted.increment();
                tracing::debug!(transaction = %tx, participant = %self.participant, %reason, "aborted");
            }
            Finish::ReadOnly { .. } => {
                tracing::debug!(transaction = %tx, participant = %self.participant, "read-only")
            }
        }
    }
}
