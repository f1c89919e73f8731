//! The state of a participant.

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::participant::{
    Backoff, INITIAL_INQUIRY_BACKOFF, InquirySchedule, JournalState, ReadOnlyBranches, RetentionIndex,
    Watermark,
};
use unanimo_core::registration::RegistrationPurpose;
use unanimo_core::table::Witness;
use unanimo_core::{Branch, Generation, Position, Receipts, Record, RequestHash, TransactionId};

use super::disks::Disks;
use crate::message::{BranchInquiry, Message, RefusalReason, Reply};
use crate::node::Sender;
use crate::schedule::Knobs;

/// One participant. Its disks survive a crash.
#[derive(Debug, Default)]
pub(crate) struct Participant {
    pub(crate) disks: Disks,
    /// Whether this generation's Started record is durable. Until then the participant refuses calls.
    pub(crate) is_serving: bool,
    /// The registration witness: the participant's generation, and the journal's end position before the
    /// first unconfirmed generation.
    pub(crate) start: Witness,
    /// The generation of this process. `start` has an earlier one if the process continues a shared journal.
    pub(crate) process: Generation,
    /// Whether this process continues the generation of a crashed one, and the cluster has not confirmed its
    /// address.
    pub(crate) is_unlisted: bool,
    pub(crate) is_registered: bool,
    pub(crate) durable: DurableState,
    pub(crate) branches: BTreeMap<TransactionId, BranchEntry>,
    /// The running handlers of nested calls, by the numbers of their runs.
    pub(crate) handlers: BTreeMap<u64, Handler>,
    /// Branches that wait for a record to become durable, by the record's position.
    pub(crate) recording: BTreeMap<u64, TransactionId>,
    pub(crate) forced_upto: u64,
    pub(crate) syncing: Option<u64>,
    pub(crate) work_count: u64,
    pub(crate) in_doubt: InquirySchedule,
    pub(crate) backoff: Backoff,
    /// The time of the last inquiries.
    pub(crate) inquired_at: Duration,
    pub(crate) queued_inquiries: Vec<BranchInquiry>,
    /// The number of the last inquiry call.
    pub(crate) inquiry: u64,
    pub(crate) watermark: Watermark,
    pub(crate) read_only: ReadOnlyBranches,
    /// The coordinator that was called last.
    pub(crate) coordinator: u8,
}

impl Participant {
    /// The purpose of its next registration.
    pub(crate) const fn purpose(&self) -> RegistrationPurpose {
        match self.is_registered || self.is_unlisted {
            true => RegistrationPurpose::Renewal,
            false => RegistrationPurpose::Start,
        }
    }

    pub(crate) fn new(knobs: &Knobs, disks: Disks) -> Self {
        let (inquiry_after, longest) = (knobs.inquiry_after_ms, knobs.inquiry_pause_ms);
        Self {
            disks,
            in_doubt: InquirySchedule::new(Duration::from_millis(inquiry_after)),
            backoff: Backoff::new(INITIAL_INQUIRY_BACKOFF, Duration::from_millis(longest)),
            read_only: ReadOnlyBranches::new(usize::MAX),
            ..Self::default()
        }
    }

    /// The number of unfinished branches.
    pub(crate) fn in_flight(&self) -> u64 {
        let branches = self.branches.values();
        branches.filter(|entry| entry.branch.is_in_flight()).count() as u64
    }
}

/// The state according to the journal's durable records.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurableState {
    pub(crate) state: JournalState,
    pub(crate) retention: RetentionIndex,
}

impl DurableState {
    pub(crate) fn apply(&mut self, position: Position, record: &Record) {
        self.state.apply(position, record);
        match record {
            Record::Prepared(id, _) => self.retention.note_prepared(position, *id),
            Record::Committed { transaction: id, .. } | Record::Aborted { transaction: id, .. } => {
                self.retention.note_ended(position, *id);
                self.retention.note_stored(*id);
            }
            Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. } => {}
        }
    }
}

/// A branch in memory, with its waiting calls.
#[derive(Clone, Debug)]
pub(crate) struct BranchEntry {
    pub(crate) branch: Branch,
    /// The position of the branch's Prepared record, if there is one.
    pub(crate) promised_at: Option<Position>,
    /// The waiting calls, oldest first.
    pub(crate) callers: Vec<BranchCaller>,
}

/// The run of a handler for one copy of a numbered call.
#[derive(Debug)]
pub(crate) struct Handler {
    pub(crate) sender: Sender,
    pub(crate) call: u64,
    /// The join of its own move, while it waits for its nested call.
    pub(crate) join: Option<Message>,
    /// What it reports if that join succeeds.
    pub(crate) receipts: Receipts,
}

/// A call that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BranchCaller {
    pub(crate) sender: Sender,
    pub(crate) request_hash: RequestHash,
    pub(crate) call: u64,
    pub(crate) kind: CallKind,
}

impl BranchCaller {
    pub(crate) fn refusal(self, why: RefusalReason) -> Reply {
        match self.kind {
            CallKind::Join => Reply::Joined(None),
            kind => Reply::Refused {
                prepare: kind == CallKind::Vote,
                why,
            },
        }
    }
}

/// The kind of a call, which determines the reply that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Vote,
    Commit,
    Abort,
    /// Waits for the end of an operation.
    Join,
}
