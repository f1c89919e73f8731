//! The files of a data folder: the journal, which is the source of truth, and the branch table, an index of
//! finished branches that replay can rebuild.

mod branch_table;
mod checkpoint_state;
mod open;
mod replay;
mod store;
mod table_queue;

pub(crate) use branch_table::BranchTable;
pub(crate) use replay::ReplayResult;
pub(crate) use store::Store;
