//! The state that survives a crash.

use std::sync::Arc;

use unanimo_journal::SimulatedDisk;
use unanimo_table::MemoryTable;

use crate::Storage;
use crate::crash_points::CrashTrigger;

/// The service, its storage, and its participant's storage.
pub(crate) struct World<S> {
    pub(crate) service: S,
    pub(crate) storage: Storage,
    /// The disk of the participant's journal. `branches` is the participant's branch table.
    pub(crate) disk: SimulatedDisk,
    pub(crate) branches: MemoryTable,
    pub(crate) crash_trigger: Arc<CrashTrigger>,
    pub(crate) incarnations: u32,
}
