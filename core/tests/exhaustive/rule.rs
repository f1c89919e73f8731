//! The rules that a step may break, and counters of steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use super::names::MEMBERS;

/// The rules of `docs/internals/protocol.md` that are checked at each step. R7 and R11 are checked on states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Rule {
    OneDecision,
    WriteAheadDecision,
    Promise,
    NoIsRemembered,
    PresumedAbort,
    TakeoverAdopts,
    Once,
    Atomicity,
    Validity,
    NoAlarm,
    Succession,
    Outputs,
}

/// History variables: facts about the path to a state that the state itself does not contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Facts {
    /// The first applied decision of each transaction, even after the table has forgotten it.
    pub(crate) decided: BTreeMap<u8, Outcome>,
    /// The commits that were visible before they were durable, as member and transaction.
    pub(crate) visible: BTreeSet<(u8, u8)>,
    /// How often each member has run the operation of each transaction, in scopes with outputs.
    pub(crate) runs: BTreeMap<(u8, u8), u8>,
    /// The violations on the path.
    pub(crate) broken: BTreeMap<Rule, &'static str>,
}

/// A decision, with its request and the members that must acknowledge it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Outcome {
    pub(crate) commit: bool,
    /// None for an abort without a request.
    pub(crate) request: Option<u8>,
    /// The members (as bits) that must acknowledge it.
    pub(crate) recipients: u8,
    /// For each member, the run whose result or refusal the decision has.
    pub(crate) runs: [Option<u8>; MEMBERS],
}

impl Outcome {
    /// Whether this request commits.
    pub(crate) fn commits(self, request: u8) -> bool {
        self.commit && self.request == Some(request)
    }
}

/// Kinds of steps that must occur in at least one exploration; otherwise some rule would go untested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepKind {
    AbortOvertookPrepare,
    AbortWhileWorking,
    AbortWhilePromising,
    DuplicateAcknowledgement,
    PrepareByNewLeader,
    CommitRepeatedByResource,
    CopyWaits,
    CrashInDoubt,
    CrashLostPromise,
    CrashLostTombstone,
    DecisionLost,
    ExpiredToInitiator,
    ExpiredToLeader,
    Forgotten,
    HoldRefused,
    InquiryOfClosed,
    KeptForMember,
    KeyMismatch,
    LateAcknowledgement,
    LateInquiry,
    Mismatch,
    OldCopyRefused,
    PrepareInDoubt,
    PrepareMetTombstone,
    PrepareMismatch,
    PromiseMissed,
    ReadOnlyThenPromised,
    RenewalOvertaken,
    Superseded,
    UnknownAcknowledged,
}

impl StepKind {
    pub(crate) const ALL: [Self; 30] = [
        Self::AbortOvertookPrepare,
        Self::AbortWhileWorking,
        Self::AbortWhilePromising,
        Self::DuplicateAcknowledgement,
        Self::PrepareByNewLeader,
        Self::CommitRepeatedByResource,
        Self::CopyWaits,
        Self::CrashInDoubt,
        Self::CrashLostPromise,
        Self::CrashLostTombstone,
        Self::DecisionLost,
        Self::ExpiredToInitiator,
        Self::ExpiredToLeader,
        Self::Forgotten,
        Self::HoldRefused,
        Self::InquiryOfClosed,
        Self::KeptForMember,
        Self::KeyMismatch,
        Self::LateAcknowledgement,
        Self::LateInquiry,
        Self::Mismatch,
        Self::OldCopyRefused,
        Self::PrepareInDoubt,
        Self::PrepareMetTombstone,
        Self::PrepareMismatch,
        Self::PromiseMissed,
        Self::ReadOnlyThenPromised,
        Self::RenewalOvertaken,
        Self::Superseded,
        Self::UnknownAcknowledged,
    ];
}

/// The number of steps of each kind.
#[derive(Debug, Default)]
pub(crate) struct Tally([AtomicU64; StepKind::ALL.len()]);

impl Tally {
    pub(crate) fn increment(&self, what: StepKind) {
        self.0[what as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn times(&self, what: StepKind) -> u64 {
        self.0[what as usize].load(Ordering::Relaxed)
    }
}
