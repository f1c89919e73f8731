//! Decides who answers a coordinator's message at a participant whose processes share a journal.
//!
//! A message may reach any process. If [the branch in its memory](super::CachedBranch) may be stale, the
//! process reads the journal, and [`route`] names the source of the answer: the local branch, the journal
//! itself, or the process that holds unpromised work. The driver does the reads and calls, and asks again
//! until it has an answer.

use super::cached_branch::{Replacement, is_unresolved};
use super::journaled_branch::JournaledBranch;
use super::vote::is_inherited;
use crate::table::ClusterIdentity;
use crate::{Branch, BranchInput, BranchPhase, Finish, SharedPromise};

/// What a process does with a message after one read of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// The local branch answers.
    Local,
    /// The journal has no promise. The local branch answers, once an outdated promise is dropped.
    DropPromise,
    /// This branch answers regardless of the local one, whose outdated promise is dropped. The local branch
    /// cannot answer: another message may evict it, or begin a new one, before this message reaches it.
    Detached(Branch),
    /// The promise in memory is missing from the journal, so the branch [without it](super::without_promise)
    /// answers.
    PromiseLost,
    /// This committed branch replaces the local one, and refuses the message as a violation (R9).
    Refuse(Branch),
    /// The journal has this commit. A sync precedes the acknowledgement, because the committing process may
    /// have died before its own.
    SyncCommit,
    /// The process takes over the promise, and continues with [`after_adoption`].
    Adopt(SharedPromise),
    /// The process at this address holds unpromised work, and gets the message. Its vote is relayed. After
    /// its acknowledgement the local branch needs the Abort, too, to refuse a late Prepare (R4). Without an
    /// answer the journal is read again.
    Forward(String),
    /// No process can answer yet.
    ReadAgain,
}

/// Routes `input` for the `local` branch, given the state that the journal has. The caller has determined
/// [`expects_promise`](super::CachedBranch::expects_promise) before the read.
pub fn route(found: JournaledBranch, input: &BranchInput, local: &Branch, expects_promise: bool) -> Route {
    let transaction = local.transaction();
    let is_commit = matches!(input, BranchInput::Commit { .. });
    match found {
        JournaledBranch::Unreadable => Route::ReadAgain,
        JournaledBranch::Held { by } => route_to_holder(by, input, local),
        JournaledBranch::Committed { request_hash } => {
            let committed = Branch::finished(transaction, Finish::Committed { request_hash });
            match input {
                BranchInput::Prepare(_) => Route::Detached(committed),
                // The local branch cannot acknowledge, because this process may be running the operation
                // again.
                BranchInput::Commit { request_hash: asked } if *asked == request_hash => Route::SyncCommit,
                _ => Route::Refuse(committed),
            }
        }
        JournaledBranch::Promised(promise) => Route::Adopt(promise),
        // The coordinator commits only after a Yes, so the promise is lost. The resource manager reports the
        // loss, and an operator has to intervene.
        JournaledBranch::Unprepared(promise) if is_commit => Route::Adopt(promise),
        // The transaction was committed and forgotten (R7). Repeated work here would refuse the Commit as a
        // violation.
        JournaledBranch::Closed if is_commit => Route::Detached(Branch::unknown(transaction)),
        JournaledBranch::Nothing | JournaledBranch::Unprepared(_) | JournaledBranch::Closed => {
            match expects_promise && local.in_doubt().is_some() {
                true => Route::PromiseLost,
                false => Route::DropPromise,
            }
        }
    }
}

/// A process has unpromised work. `holder` is None if that process is this one, or dead.
fn route_to_holder(holder: Option<String>, input: &BranchInput, local: &Branch) -> Route {
    let answers_from_own_work = match input {
        BranchInput::Prepare(_) => is_unresolved(local.phase()),
        // Work in any other phase ends soon, and its lock may hide a lost promise.
        _ => matches!(local.phase(), BranchPhase::Joined { .. }),
    };
    match holder {
        _ if answers_from_own_work => Route::Local,
        Some(address) => Route::Forward(address),
        None if local.is_in_flight() && matches!(input, BranchInput::Abort) => Route::Local,
        // A dead holder keeps its lock until the database ends its session.
        None => Route::ReadAgain,
    }
}

/// Whether the local branch has joined work that can never be promised. It is rolled back before the message
/// is routed, because its row locks could block the decision for another process's reservation.
pub fn is_superseded(local: &Branch, found: &JournaledBranch) -> bool {
    found.precludes_promise() && local.join_deadline().is_some()
}

/// What a process does after it has tried to take over a promise for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// The local branch answers.
    Local,
    /// The journal is read again: the branch can take over the promise once this process's call of the
    /// resource manager has returned.
    BackOff,
    /// The promise is inherited from a lost cluster, so the vote waits until no other process is applying the
    /// lost cluster's decision.
    AskPeers,
}

/// Continues [`Route::Adopt`]. The promise was made to the cluster `promised_to`, and the participant belongs
/// to `current`.
pub fn after_adoption(
    replacement: Replacement,
    input: &BranchInput,
    promised_to: Option<ClusterIdentity>,
    current: Option<ClusterIdentity>,
) -> Adoption {
    let is_vote = matches!(input, BranchInput::Prepare(_));
    match replacement {
        Replacement::Unresolved => Adoption::BackOff,
        Replacement::Allowed if is_vote && is_inherited(promised_to, current) => Adoption::AskPeers,
        Replacement::Allowed | Replacement::Stale => Adoption::Local,
    }
}
