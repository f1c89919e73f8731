//! The scope of an exploration.

use crate::invariants::VoteKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderChange {
    /// The leader does not change.
    Never,
    /// The leader crashes, and another one takes over.
    Dies,
    /// The leader is partitioned, and keeps running beside the new one.
    Deposed,
}

/// The bounds of an exploration. All steps within them are explored in every order.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    pub(crate) name: &'static str,
    /// Transaction and members (as bits) of each request. Two requests may share a transaction id.
    pub(crate) requests: &'static [(u8, u8)],
    /// The number of requests that have been submitted at the beginning.
    pub(crate) begun: u8,
    /// The possible answers of resource managers.
    pub(crate) answers: &'static [VoteKind],
    /// Whether a resource manager may take longer than the deadline.
    pub(crate) late_votes: bool,
    /// Whether all transactions need the same resource, so that its holder blocks the others.
    pub(crate) contended: bool,
    /// Whether the members of a request get their operations in turn.
    pub(crate) in_turn: bool,
    /// Whether participants sync records and apply decisions within the step that causes them, so that a
    /// crash loses no records.
    pub(crate) instant_sync: bool,
    /// The number of participant crashes. Each may lose any suffix of the records that are not synced.
    pub(crate) crashes: u8,
    /// The number of processes that crash. Another process with the same durable state takes over.
    pub(crate) lost_processes: u8,
    pub(crate) leader: LeaderChange,
    /// Whether initiators submit and retry requests at any time.
    pub(crate) retries: bool,
    /// Whether all requests have the same idempotency key.
    pub(crate) one_key: bool,
    /// Whether voting deadlines pass.
    pub(crate) deadlines: bool,
    /// Whether initiators request aborts.
    pub(crate) abort_requests: bool,
    /// Whether transactions are closed and forgotten.
    pub(crate) forgetting: bool,
    /// Whether generations are checked: participants register at each start (R11).
    pub(crate) generations: bool,
    /// The number of registrations in a confirmed generation, besides those that change addresses.
    pub(crate) renewals: u8,
    /// The number of crashes after which the disk may be an old copy.
    pub(crate) old_copies: u8,
    /// Whether the first member's commits are visible before they are durable, and it sends notices of that.
    pub(crate) notices: bool,
    /// The number of promises that an administrator rolls back after the death of their leader, before the
    /// next one has their vote.
    pub(crate) rollbacks: u8,
    /// Whether a copy of a running participant's data tries to register.
    pub(crate) live_copies: bool,
    /// The size of the result or typed refusal of an operation's first run, or 0 for none. Each rerun gives
    /// another value, which is a byte longer.
    pub(crate) output_bytes: usize,
}

impl Scope {
    /// One transaction of two members that can only commit.
    pub(crate) const fn named(name: &'static str) -> Self {
        Self {
            name,
            requests: &[(0, 0b11)],
            begun: 1,
            answers: &[VoteKind::Yes],
            late_votes: false,
            contended: false,
            in_turn: false,
            instant_sync: false,
            crashes: 0,
            lost_processes: 0,
            leader: LeaderChange::Never,
            retries: false,
            one_key: false,
            deadlines: false,
            abort_requests: false,
            forgetting: false,
            generations: false,
            renewals: 0,
            old_copies: 0,
            notices: false,
            rollbacks: 0,
            live_copies: false,
            output_bytes: 0,
        }
    }

    pub(crate) fn renamed(&self, name: &'static str) -> Self {
        Self { name, ..self.clone() }
    }
}
