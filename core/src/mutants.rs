//! Planted bugs (mutants), which prove that the tests find such bugs. A default build never contains them.
//!
//! Each mutant is a line or two beside the rule that it breaks, behind [`is_on`]. Without the feature
//! `mutants`, which is off by default, [`is_on`] is the constant `false`, and no mutant is compiled. With the
//! feature, a program contains all mutants, and `plant` enables at most one, at the start of the process.

use std::sync::OnceLock;

/// A planted bug. `jepsen-style-tests/src/mutants/plan.rs` names the detectors of each. The F mutants are meant
/// for the full-stack simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "`breaks` describes each variant")]
pub enum Mutant {
    M1,
    M2,
    M3,
    M4,
    M5,
    M6,
    M7,
    M8,
    M9,
    M10,
    M11,
    M12,
    M13,
    M14,
    M15,
    M16,
    M17,
    M18,
    M19,
    M20,
    M21,
    M22,
    M23,
    M24,
    M25,
    M26,
    M27,
    M28,
    M29,
    M30,
    M31,
    M32,
    M33,
    M34,
    M35,
    M36,
    M37,
    M38,
    M39,
    M40,
    M41,
    M42,
    M43,
    M44,
    M45,
    M46,
    M47,
    M48,
    M49,
    M50,
    M51,
    M52,
    M53,
    M54,
    M55,
    M56,
    F2,
    F4,
    F5,
    F6,
    F7,
}

/// Whether the bug is enabled in this process.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_on(_: Mutant) -> bool {
    false
}

/// Whether the bug is enabled in this process.
#[cfg(feature = "mutants")]
pub fn is_on(mutant: Mutant) -> bool {
    PLANTED.get() == Some(&mutant)
}

static PLANTED: OnceLock<Mutant> = OnceLock::new();

/// The environment variable that selects the bug of a process, such as `M4`.
pub const CHOICE: &str = "UNANIMO_MUTANT";

/// The prefix of the warning that a program with planted bugs prints. No other program contains this text.
pub const MARKER: &str = "unanimo was built with planted bugs";

/// Enables the bug in this process. Only the first call has an effect, and only with the feature `mutants`.
pub fn plant(mutant: Mutant) {
    PLANTED.get_or_init(|| mutant);
}

impl Mutant {
    /// All M mutants, in numerical order.
    pub const ALL: [Self; 56] = [
        Self::M1,
        Self::M2,
        Self::M3,
        Self::M4,
        Self::M5,
        Self::M6,
        Self::M7,
        Self::M8,
        Self::M9,
        Self::M10,
        Self::M11,
        Self::M12,
        Self::M13,
        Self::M14,
        Self::M15,
        Self::M16,
        Self::M17,
        Self::M18,
        Self::M19,
        Self::M20,
        Self::M21,
        Self::M22,
        Self::M23,
        Self::M24,
        Self::M25,
        Self::M26,
        Self::M27,
        Self::M28,
        Self::M29,
        Self::M30,
        Self::M31,
        Self::M32,
        Self::M33,
        Self::M34,
        Self::M35,
        Self::M36,
        Self::M37,
        Self::M38,
        Self::M39,
        Self::M40,
        Self::M41,
        Self::M42,
        Self::M43,
        Self::M44,
        Self::M45,
        Self::M46,
        Self::M47,
        Self::M48,
        Self::M49,
        Self::M50,
        Self::M51,
        Self::M52,
        Self::M53,
        Self::M54,
        Self::M55,
        Self::M56,
    ];

    /// The mutants of the full-stack simulation.
    pub const FULL_STACK: [Self; 5] = [Self::F2, Self::F4, Self::F5, Self::F6, Self::F7];

    /// The mutant with this name, such as `M4`.
    pub fn named(name: &str) -> Option<Self> {
        let mut all = Self::ALL.into_iter().chain(Self::FULL_STACK);
        all.find(|mutant| mutant.name() == name)
    }

    /// Its name, such as `M4`.
    pub fn name(self) -> String {
        format!("{self:?}")
    }

    /// Describes the bug.
    pub const fn breaks(self) -> &'static str {
        match self {
            Self::M1 => "a Yes is sent before its Prepared record is durable",
            Self::M2 => "the error of a forced write is ignored",
            Self::M3 => "a Prepared record lacks the other members",
            Self::M4 => "an inactive transaction is answered with an Abort that is never recorded",
            Self::M5 => "an inquiry during the voting phase is answered with Abort",
            Self::M6 => "a decision overwrites an earlier one",
            Self::M7 => "aborts and commits are kept under different keys",
            Self::M8 => "an outcome is sent when it is proposed, not when a quorum has it",
            Self::M9 => "a Raft vote is not persisted",
            Self::M10 => "every candidate is granted the vote",
            Self::M11 => "a follower acknowledges entries before it fsyncs them",
            Self::M12 => "a follower answers `undecided` from its own state",
            Self::M13 => "a decision is forgotten when a majority of the members has acknowledged it",
            Self::M14 => "decisions are forgotten by the leader's wall clock, acknowledged or not",
            Self::M15 => "a Commit commits a branch in doubt of another request",
            Self::M16 => "a Commit may be based on votes of earlier generations",
            Self::M17 => "a repeated Commit is applied again",
            Self::M18 => "a prepared branch aborts on its own after a timeout",
            Self::M19 => "the locks of prepared branches are not restored after a restart",
            Self::M20 => "a damaged record is treated as the end of the journal",
            Self::M21 => "a client treats a missing reply as an abort",
            Self::M22 => "the binding of an idempotency key is not recorded",
            Self::M23 => "a No that comes after a Yes of the same member is ignored",
            Self::M24 => "the deadline of a Commit is checked by the clock of the applying replica",
            Self::M25 => "a participant that runs from an old copy is registered",
            Self::M26 => "the name of a new journal segment is not forced to disk",
            Self::M27 => "the backoff has no maximum",
            Self::M28 => "nodes start elections without a pre-vote",
            Self::M29 => "every transaction with several members is aborted",
            Self::M30 => "faults are reported and have no effect",
            Self::M31 => "a decision is forgotten by the time in its id, even if it was recorded recently",
            Self::M32 => "a panic in a task leaves the node running",
            Self::M33 => "a log line that cannot be written panics",
            Self::M34 => "a deposed leader sends its successor's commit index under its old vote",
            Self::M35 => {
                "a late registration restores earlier addresses of a participant with a shared journal"
            }
            Self::M36 => "a hold that a transaction has promised expires",
            Self::M37 => "a repeated call of an interactive transaction joins again",
            Self::M38 => "a branch promises joined work without comparing it with the initiator's receipt",
            Self::M39 => "the notice that a commit is applied counts as its acknowledgement",
            Self::M40 => "a member reports a commit as applied when the decision arrives",
            Self::M41 => "a Yes is repeated although the database has lost the promise",
            Self::M42 => "a copy of a participant replaces the running original",
            Self::M43 => "a key passes to the next attempt before the abort of the previous one is recorded",
            Self::M44 => "a service's refusal is not final for its key",
            Self::M45 => "a late copy of a request starts another attempt",
            Self::M46 => "a Prepared record lacks the result",
            Self::M47 => "a branch does not compare its work with a receipt that lists nested calls",
            Self::M48 => "an attempt starts while a member still holds the work of the previous one",
            Self::M49 => "members that wait for locks are always asked at once",
            Self::M50 => "a transaction does not wait for the head start of another",
            Self::M51 => "a transaction commits without the members whose turn has not come",
            Self::M52 => "every transaction of a deadlock is its victim",
            Self::M53 => "an agent claims a ticket that a sweep has voided",
            Self::M54 => "a sweep rolls back a ticket that an agent has claimed",
            Self::M55 => "a sweep voids tickets in a database that the cluster has not confirmed",
            Self::M56 => "an agent claims a ticket that is not prepared",
            Self::F2 => "dead connections are not detected",
            Self::F4 => "a service ignores the numbers of an interactive transaction's calls",
            Self::F5 => "a process answers a Commit without reading the journal that it shares with others",
            Self::F6 => "a service leaves the reports of its nested calls out of its reply",
            Self::F7 => "a node that restarts does not index the idempotency keys in its table",
        }
    }
}
