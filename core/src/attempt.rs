//! Attempts: several transactions in turn under one idempotency key, of which at most one commits (R12).
//!
//! A transaction may abort merely because a lock was taken or a service was restarting. Its initiator wants
//! to try again, but a new key would hide the earlier attempts from a process that starts over after a crash.
//! So a key may pass from one transaction to the next. A commit and a service's refusal are *final*: they are
//! the key's answer for the rest of the retention window. After any other abort the key is *open*.
//!
//! The key passes by compare-and-swap. A request names the aborted attempt that it follows, and the table
//! rebinds the key only if that attempt is still the bound one, and its abort is recorded. So two attempts
//! never run at the same time, and none starts after a commit. A late copy of a request names an earlier
//! attempt, or none, so it starts nothing.
//!
//! A one-shot attempt also waits until the members have acknowledged the abort of the previous one. Otherwise
//! a member could refuse it for good, merely because the money is still reserved for its predecessor.
//!
//! A key that was bound for a [single attempt](Attempt::Only) never passes. Its initiator takes a new key
//! after an abort, so a further attempt under the old key could commit beside the new one.

use std::time::Duration;

use crate::mutants::{self, Mutant};
use crate::{AbortReason, Cause, Decision, Members, TransactionId, Vote};

/// The kind of transaction that a key is bound to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Attempt {
    /// A one-shot transaction, whose outcome is final whatever it is.
    #[default]
    Only,
    /// A one-shot transaction that another attempt may follow.
    OneShot,
    /// An interactive transaction that another attempt may follow. Its initiator binds the key after its
    /// calls, so the binding holds what a later caller needs if the initiator dies.
    Interactive {
        /// The members, whose votes any later caller may have requested.
        members: Members,
        /// The initiator's own answer: a Yes, perhaps with a result, or a refusal. A refusal is bound only
        /// after the transaction's abort is recorded.
        vote: Vote,
    },
}

/// Whether another attempt may follow a decided one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// The outcome is the key's answer.
    Final,
    /// Nothing has committed under the key, and another attempt may start.
    Open,
}

impl Attempt {
    /// The standing of the key after this attempt has been decided.
    pub fn standing(&self, decision: &Decision) -> Standing {
        let is_refused =
            |reason: &AbortReason| reason.cause() == Cause::Refused && !mutants::is_on(Mutant::M44);
        match (self, decision) {
            (Self::Only, _) | (_, Decision::Commit) => Standing::Final,
            (
                Self::Interactive {
                    vote: Vote::No { .. },
                    ..
                },
                _,
            ) => Standing::Final,
            (_, Decision::Abort(reason)) if is_refused(reason) => Standing::Final,
            (Self::OneShot | Self::Interactive { .. }, Decision::Abort(_)) => Standing::Open,
        }
    }
}

/// What a retrying call does after it has heard of an abort that leaves its key open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextAttempt {
    /// Start the next attempt now, because the abort was that of an earlier call.
    AtOnce,
    /// Start the next attempt after a backoff, if the deadline allows it.
    AfterBackoff,
    /// Report the failure. A later call may try again, for example after a repair.
    LeaveToLaterCall,
}

impl NextAttempt {
    /// The step after an attempt that aborted for `cause`. `has_tried` says whether the call has already
    /// asked for a next attempt, or has started the aborted one.
    pub fn after(cause: Cause, has_tried: bool) -> Self {
        match (has_tried, cause.may_pass()) {
            (false, _) => Self::AtOnce,
            (true, true) => Self::AfterBackoff,
            (true, false) => Self::LeaveToLaterCall,
        }
    }
}

/// The voting timeout of an attempt whose caller waits for `remaining`. A quarter of that time is kept for the
/// answer, so that a silent member ends the call with a failure, and not with an unknown outcome.
pub fn voting_timeout(granted: Duration, remaining: Duration) -> Duration {
    granted.min(remaining - remaining / 4)
}

/// Whether another attempt is likely to end within `remaining`, if the previous one took `previous`. One that
/// does not would turn a definite failure into an unknown outcome.
pub fn fits(remaining: Duration, previous: Duration) -> bool {
    remaining
        >= previous
            .saturating_mul(2)
            .clamp(Duration::from_millis(100), Duration::from_secs(2))
}

/// Between half of a backoff and all of it, by the random bits of a new id. Two transactions that have aborted
/// each other would otherwise meet again.
pub fn jittered(backoff: Duration, new: TransactionId) -> Duration {
    let [.., random] = new.as_u128().to_be_bytes();
    backoff / 2 + backoff / 512 * u32::from(random)
}
