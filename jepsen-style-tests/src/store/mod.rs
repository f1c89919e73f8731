//! The store, which is the participant of the fault tests. It keeps cells, each with a number and a list,
//! under strict two-phase locking.
//!
//! Locks are held until the decision: exclusive for writes, shared for reads. A transaction votes No after a
//! lock timeout, which also resolves deadlocks. Each commit stores its steps under the transaction's id, in
//! the same batch as the change, as evidence of the effect.
//!
//! The cells are in the store's data folder, or in a database. Beside agents, the Go program in `service` takes
//! the place of the store, with the same tables and the same tap.
//!
//! The store is not the reference bank of `examples/bank-transfer`, because balances show too little. A total
//! is the same in whichever order transfers ran, so the check of isolation needs lists that transactions
//! append to and read. The faults also need a `tap` that withholds and replays the coordinators' calls, and a
//! `reply_log` of each vote. The [`bank` workload](crate::workload) is therefore only a way to use cells.

mod agent_tap;
mod backend;
mod cells;
pub(crate) mod database;
mod locks;
mod nested;
mod process;
mod recording_journal;
pub(crate) mod reply_log;
mod run;
mod service;
mod steps;
mod tap;

pub(crate) use agent_tap::AgentTap;
pub use cells::{Cells, CellsError};
pub(crate) use cells::{DECISION_TIME, LOCKED, is_lock_conflict};
pub(crate) use process::CELLS;
pub use process::{StoreConfig, StoreError, run};
pub(crate) use run::{ON_PURPOSE, encode_steps};
pub(crate) use steps::INSUFFICIENT_BALANCE;
pub(crate) use tap::LATE;
