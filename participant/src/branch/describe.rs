//! Describes a branch, for operators and for other processes of the participant.

use std::time::Duration;

use unanimo_core::{BranchPhase, TransactionId};
use unanimo_proto::v1::branch_status::State;
use unanimo_proto::v1::{self, lock_holder::Holder};

use super::entry::Entry;
use super::registry::Branches;
use crate::resource_manager::{LockHolder, ResourceCalls, StuckBranches, StuckCall};

/// The state of a branch, and the event that it waits for.
pub(super) async fn describe(
    branches: &Branches,
    calls: &ResourceCalls,
    stuck: &StuckBranches,
    transaction: TransactionId,
) -> v1::BranchStatus {
    let known = branches.inspect(transaction, |entry| {
        entry.map(|entry| (state_of(entry), entry.call_duration()))
    });
    let (mut state, mut since) = known.unwrap_or((State::Unknown, Duration::ZERO));
    let mut last_error = String::new();
    if let Some(stuck) = stuck.find(transaction) {
        // A branch that is set aside because its holds cannot be restored is reported by its phase: it may
        // still be in doubt.
        if stuck.set_aside && stuck.call != StuckCall::Restore {
            (state, since) = (State::SetAside, stuck.since);
        }
        last_error = stuck.error;
    }
    let lock_holders = match state {
        State::Executing => calls.lock_holders(transaction).await,
        _ => Vec::new(),
    };
    v1::BranchStatus {
        state: state.into(),
        since_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
        lock_holders: lock_holders.into_iter().map(to_wire).collect(),
        last_error,
    }
}

fn state_of(entry: &Entry) -> State {
    match entry.branch.phase() {
        BranchPhase::Unknown => State::Unknown,
        BranchPhase::Joining { .. }
        | BranchPhase::Interrupted { .. }
        | BranchPhase::Preparing(_)
        | BranchPhase::Cancelling
        | BranchPhase::Promising(_) => State::Executing,
        BranchPhase::Joined { .. } => State::Joined,
        BranchPhase::Prepared(_) => State::Promised,
        BranchPhase::Committing(_) | BranchPhase::Aborting { .. } | BranchPhase::Recording { .. } => {
            State::Applying
        }
        BranchPhase::Finished(_) => State::Finished,
    }
}

fn to_wire(holder: LockHolder) -> v1::LockHolder {
    let holder = match holder {
        LockHolder::Transaction(transaction) => Holder::Transaction(transaction.into()),
        LockHolder::Other(text)
        | LockHolder::Elsewhere {
            description: text, ..
        } => Holder::Other(text),
    };
    v1::LockHolder { holder: Some(holder) }
}
