//! Policies of a participant that are not specific to one [`Branch`](crate::Branch).

mod applied;
mod backoff;
mod cached_branch;
mod evidence;
mod idempotence;
mod inquiries;
mod journal_reading;
mod journal_state;
mod journaled_branch;
mod lookup;
mod read_only;
mod recovery;
mod repeated_yes;
mod retention;
mod shared_vote;
mod watermark;

pub use applied::{CommitCall, is_notice_due};
pub use backoff::Backoff;
pub use cached_branch::{CachedBranch, Replacement, may_contradict_peer};
pub use evidence::{commit_witness, shared_commit_witness, vote_witness};
pub use idempotence::must_apply;
pub use inquiries::{INITIAL_INQUIRY_BACKOFF, InquirySchedule, MAX_INQUIRIES, commit_target};
pub use journal_reading::{JournalReading, JournalVerdict, PromiseRecord};
pub use journal_state::{DurableWatermark, JournalState};
pub use journaled_branch::{JournaledBranch, follow_holder};
pub use lookup::{Adoption, Route, after_adoption, is_superseded, route};
pub use read_only::ReadOnlyBranches;
pub use recovery::{RecoveredBranch, Recovery, RecoveryConflict, check_unpromised};
pub use repeated_yes::{repeats_yes, without_promise};
pub use retention::{CoveredPart, Extent, MAX_EXTENTS, RetentionIndex};
pub use shared_vote::{WithheldVote, check_shared_vote, is_inherited};
pub use watermark::{Admission, MAX_AHEAD, RaiseResult, Watermark};

pub use crate::values::refusal::CLOSED;
