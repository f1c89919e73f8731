//! Calls to participants.
//!
//! A transaction's task hands its Prepares and decisions to a [`FanOut`], which calls all members in parallel
//! and retries each failed call on its own. An error never counts as a No: the member may have carried out
//! the call. A vote is therefore requested until the voting deadline, and a decision is delivered until it is
//! acknowledged.
//!
//! Each call takes these steps in [`Participants`]:
//!
//! 1. A decision takes a permit from the participant's [`delivery_window`], so that an unreachable
//!    participant costs a bounded amount of memory and calls.
//! 2. [`failover`] chooses one of the participant's registered addresses. [`address_state`] says which of
//!    them are usable.
//! 3. The call travels over the [`connection`] to that address, on one stream with the calls of other
//!    transactions.
//! 4. The reply counts only if it comes from the called participant, in this cluster, and a Yes only if it
//!    comes from the registered generation (R11).
//! 5. The result updates the participant's [`health`], which operators see in the status, the log and the
//!    metrics.

mod activity;
mod address_state;
mod client;
mod connection;
mod delivery_window;
mod failover;
mod fan_out;
mod health;
mod messages;
mod single_calls;

use std::time::Duration;

use unanimo_core::participant::Backoff;

pub(crate) use client::Participants;
pub(crate) use fan_out::{CallOutcome, FailedCalls, FanOut};
pub(crate) use health::{Failure, HealthReport, OverdueVotes, one_line};
pub(crate) use messages::{MemberCall, Messages};
pub(crate) use single_calls::is_without_reply;

const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
/// Short, because a restarted participant holds its locks until it gets the decision, and other transactions
/// wait for those locks.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// A new backoff, whose initial delay applies after the first failed call.
pub(super) fn call_backoff() -> Backoff {
    Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF)
}
