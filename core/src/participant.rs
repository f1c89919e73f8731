//! The rules of a participant that reach beyond one [`Branch`](crate::Branch).
//!
//! A participant keeps its promises in a *journal* of [`Record`](crate::Record)s. The journal is either in
//! the data folder of a single process, or in the service's database, where several equal processes share it.
//!
//! # After a restart (R3)
//!
//! A promise outlives its process. [`Recovery`] rebuilds the branches from the journal, and the resource
//! manager takes the locks of those in doubt again before the participant accepts traffic. The participant
//! also [registers](crate::registration), so that the cluster can tell whether the journal is complete (R11).
//!
//! A branch in doubt does not rely on the leader to remember it. It asks for the decision, when its
//! [`InquirySchedule`] says so, until it has one. If a new leader asks for its vote again, the participant
//! first [checks](repeats_yes) that the resource manager still has the promise. A Commit may be delivered
//! again after a crash, so a service [applies it](must_apply) only once (R9).
//!
//! # R7: forgetting
//!
//! A participant remembers its finished branches, so that a late Prepare cannot run one again. It learns from
//! the cluster which ids are closed. Once that [`Watermark`] is in its journal, it refuses new work below it,
//! and may forget the finished branches there. The [`RetentionIndex`] says which part of the journal is still
//! needed.
//!
//! # R10: fail stop
//!
//! After a failed write nobody knows what is on the disk, and a second attempt may report success for data
//! that is lost. So the state machines have no input for a failed write. The driver stops serving instead,
//! the process exits, and recovery goes by what the journal really has. Records that
//! [contradict](crate::Contradiction) each other stop the start, and are never skipped. The same holds for a
//! coordinator node. `unanimo-journal` and `unanimo-table` enforce it: after their first failed write they
//! refuse all others.
//!
//! # Processes that share a journal
//!
//! A coordinator's message may reach any of the processes, and another one may have promised or committed the
//! branch in the meantime. So the branches in a process's memory are only a cache. [`CachedBranch`] says when
//! one may be stale, [`JournalReading`] what the journal's rows mean, and [`route`] who answers: the local
//! branch, the journal, or the process that has the unpromised work.

mod cached_branch;
mod commit;
mod inquiries;
mod journal_reading;
mod journal_state;
mod journaled_branch;
mod lookup;
mod read_only;
mod recovery;
mod retention;
mod vote;
mod watermark;

pub use cached_branch::{CachedBranch, Replacement};
pub use commit::{CommitCall, commit_witness, is_notice_due, must_apply, shared_commit_witness};
pub use inquiries::{INITIAL_INQUIRY_BACKOFF, InquirySchedule, MAX_INQUIRIES, commit_target};
pub use journal_reading::{JournalReading, JournalVerdict, PromiseRecord};
pub use journal_state::{DurableWatermark, JournalState};
pub use journaled_branch::{JournaledBranch, follow_holder};
pub use lookup::{Adoption, Route, after_adoption, is_superseded, route};
pub use read_only::ReadOnlyBranches;
pub use recovery::{RecoveredBranch, Recovery, RecoveryConflict, check_unpromised};
pub use retention::{CoveredPart, Extent, MAX_EXTENTS, RetentionIndex};
pub use vote::{WithheldVote, check_shared_vote, repeats_yes, vote_witness, without_promise};
pub use watermark::{Admission, MAX_AHEAD, RaiseResult, Watermark};

pub use unanimo_values::Backoff;
