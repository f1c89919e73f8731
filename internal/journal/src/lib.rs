//! Internal to Unanimo: a durable append-only journal with group commit.
//!
//! The coordinator's Raft log and a participant's promises are stored in a [`Journal`]. If the callback of a
//! record has reported success, the record is on disk, and the next recovery replays it in order, even after
//! a crash or a power loss. The records are opaque bytes: this crate knows nothing of transactions.
//!
//! ```
//! use std::sync::Arc;
//! use unanimo_journal::{Disk, Journal, Options, SimulatedDisk};
//!
//! let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
//! let mut options = Options::new("example");
//! options.segment_bytes = 1024 * 1024;
//! options.max_record_bytes = 64 * 1024;
//! let (journal, writer) = Journal::open(disk, options, &mut |_sequence, _payload| Ok(()))?;
//! let writer = writer.spawn()?;
//! journal.append("a promise", |durable| assert!(durable.is_ok(), "the promise is on disk and may be sent"))?;
//! journal.close();
//! writer.join().expect("no callback has panicked");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Guarantees
//!
//! - Callbacks run in the order of the appends, after the forced write that covers them.
//! - Positions ([`Sequence`]) increase by one. The position of a durable record is never reused, not even
//!   after a truncation.
//! - The first error of a write or a sync is final (R10): every waiting and every later append gets
//!   [`JournalFailure`], nothing is retried, and the hook of [`Journal::on_failure`] notifies the owner,
//!   which stops the process.
//! - Recovery removes a torn tail, and nothing else. If a durable record is missing or damaged, recovery
//!   returns an error with the location of the damage and the remedy. `docs/internals/durability.md` argues
//!   this case by case.
//!
//! # Parts
//!
//! A [`Disk`] is one directory: a [`RealDisk`] on a file system, or a [`SimulatedDisk`] in memory, which
//! injects lost writes, torn writes and errors. The [`Writer`] performs the group commit, on a thread
//! ([`Writer::spawn`]), in a task ([`RunningWriter`]), or step by step in a test ([`Writer::step`]).
//! [`inspect`](fn@inspect) returns the content of a journal, and an example prints it: `cargo run -p
//! unanimo-journal --example journal -- DIRECTORY`.
//!
//! There is no compaction: space is freed only by releasing whole segments, the oldest first.

mod disk;
mod error;
mod format;
mod inspect;
mod journal;
mod mutants;
mod options;
mod recovery;
mod sequence;
mod write;

pub use disk::real::RealDisk;
pub use disk::simulated::SimulatedDisk;
pub use disk::simulated_machine::UnsyncedLoss;
pub use disk::{Disk, DiskFile};
pub use error::{AppendError, JournalFailure, OpenError, ReadError};
pub use format::frame::FrameKind;
pub use inspect::{Ending, FrameValidity, InspectedFrame, InspectedSegment, Inspection, inspect};
pub use journal::Journal;
pub use options::Options;
pub use recovery::Replay;
pub use recovery::deferred_check::{DeferredCheck, ReplayHint};
pub use sequence::Sequence;
pub use write::running_writer::{DiskExecutor, RunningWriter};
pub use write::writer::{Step, Writer};
