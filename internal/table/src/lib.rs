//! Internal to Unanimo: ordered key-value tables that survive a crash, with one trait for all.
//!
//! The coordinator's decisions, a participant's branches and the data of a service without a database live in
//! a [`Table`]. A change is a
//! [`Batch`]: atomic, visible immediately, and durable after the next [`checkpoint`](Table::checkpoint). A caller that has to
//! acknowledge a change waits for a checkpoint through a [`Checkpointer`], which shares one among many
//! callers.
//!
//! | Table | Description |
//! |---|---|
//! | [`SledTable`] | A table on disk, in a directory of sled 0.34.7. |
//! | [`MemoryTable`] | A table in memory, for simulations; crashes and fails on demand. |
//! | [`WriteBackTable`] | A write-back cache in front of another table, for short-lived values that are also in a log or journal. |
//! | [`PackedTable`] | Packs many small entries into each entry of another table, for keys that arrive in order. |
//!
//! ```
//! use std::sync::Arc;
//! use unanimo_table::{Batch, Checkpointer, MemoryTable, Table};
//!
//! let table: Arc<dyn Table> = Arc::new(MemoryTable::new());
//! let (checkpointer, writer) = Checkpointer::new(Arc::clone(&table));
//! let writer = writer.spawn()?;
//! let mut batch = Batch::new();
//! batch.put("account/1", "100").remove("account/2");
//! table.apply(batch)?;
//! checkpointer.durable(|result| assert!(result.is_ok(), "the change is on disk and may be acknowledged"));
//! drop(checkpointer);
//! writer.join().expect("no callback has panicked");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # State after a crash
//!
//! After a crash the table has all batches up to the last checkpoint, and possibly some of the next ones:
//! complete batches, without a gap. Changes that must not be lost also have to be in a journal or in the Raft
//! log until a checkpoint covers them. For this, the owner stores its log position (the last applied entry)
//! in the same batch as the changes of that entry, and replays the log from there.
//!
//! So do not keep the only copy of data in a table, unless you can afford to lose the data or can restore it.
//! The last checkpoint survives crashes and power failures, but it is not replicated: after damage to a
//! single sector the whole table is set aside, and a service that cannot rebuild it does not start until its
//! directory is restored from a backup. Keep money and stock in a database, or keep a journal
//! (`unanimo-journal`) beside the table.
//!
//! # Additions to sled
//!
//! - *Durability.* sled's `flush` ends in `sync_file_range`, after which a power loss may still lose data. A
//!   checkpoint calls `flush`, and then `sync_data` on a separate handle of the database file. Directories
//!   and the other files are synced when a table is created or opened, and the marker file, which makes the
//!   directory a complete table, is written last.
//! - *Checkpoints by size.* sled reuses disk space as if its earlier writes were durable. So whenever its log
//!   reaches another segment of 8 MiB, the next batch first writes a checkpoint.
//! - *Files are read before sled opens them.* sled treats a read error as the end of its log, and overwrites
//!   the rest of the log. So the table first reads each file to its end, and an error fails the opening with
//!   [`TableError::Open`]. If this read succeeds but sled's own read then fails, sled still truncates its
//!   log; the verification detects that.
//! - *A watchdog.* After some failed writes sled never wakes a waiting `flush`. The watchdog wakes the
//!   `flush`, which then returns the error. If that does not help within ten seconds, or if a `flush` or a
//!   batch takes five minutes, the process ends with a message.
//! - *A bounded cache.* sled evicts pages late, by the gigabyte. The table forces earlier evictions: see
//!   [`SledOptions::cache_bytes`].
//! - *No side files.* sled writes pages larger than a quarter of a segment to files that it never syncs.
//!   Segments of 8 MiB, and the limits of keys and values, keep all pages smaller than that.
//! - *Verification.* sled silently drops unreadable data at the end of its log, so a table that opens may
//!   have lost durable data. Therefore each batch stores a digest of the whole table. When a table is opened,
//!   it reads every entry, compares the digest, and compares the number of batches with the count that the
//!   last checkpoint wrote to a separate file.
//! - *Set aside, not repaired.* If sled reports damage or panics while it opens a table, or the verification
//!   fails, the table is renamed, and an empty one takes its place. The owner rebuilds it: see
//!   [`OpenedTable::set_aside`].
//! - *Fail stop.* After its first error a table returns only that error (R10).
//!
//! # Costs and limits
//!
//! - A batch of ten changes costs sled about as much as a batch of one. For many small changes, group them,
//!   or put a [`WriteBackTable`] in front.
//! - sled applies the batches of all tables in a process one after another, and reads wait for them.
//! - Opening a table reads every file, and then every entry. Reading a million small entries takes one to two
//!   seconds. Reading the files is bound by the disk, or takes about a quarter of a second for each GB in the
//!   page cache.
//! - There are no read-modify-write transactions: each table has one owner, which orders its changes.
//! - The digest detects data that a disk or sled has lost or corrupted, but not deliberate manipulation.
//! - Catching sled's panics needs unwinding: programs with a [`SledTable`] must not be built with `panic =
//!   "abort"`.

mod batch;
mod block;
mod checkpointer;
mod digest;
mod error;
mod key;
mod memory;
mod packed_table;
mod sled_table;
mod table;
mod write_back;

pub use batch::{Batch, MAX_BATCH_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES};
pub use checkpointer::Checkpointer;
pub use checkpointer::writer::{CheckpointStep, CheckpointWriter};
pub use error::{Part, TableError};
pub use memory::MemoryTable;
pub use packed_table::PackedTable;
pub use sled_table::{OpenedTable, SledOptions, SledTable};
pub use table::{Entry, Table};
pub use write_back::WriteBackTable;
pub use write_back::background_writer::{BackgroundWriter, WriteBackStep};
