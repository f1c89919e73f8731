//! The files of a data folder: the journal and the branch table.
//!
//! The journal is the source of truth: the participant appends a record before it sends a Yes or acknowledges
//! a Commit. But a duplicate message may ask about any branch of a whole retention window, and the journal
//! cannot be searched. So the outcomes of finished branches are also in the branch table, an index on disk.
//!
//! [`Store`] writes to the journal first, and to the table only once the record is durable. The table is
//! therefore never ahead of the journal. It may lose its latest entries in a crash, and the next start
//! replays the journal to restore them. A bookmark in the table says how much of the journal that start may
//! skip.

mod branch_table;
mod checkpoint_state;
mod open;
mod replay;
mod store;
mod table_queue;

pub(crate) use branch_table::BranchTable;
pub(crate) use replay::ReplayResult;
pub(crate) use store::Store;
