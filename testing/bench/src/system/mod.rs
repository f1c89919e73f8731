//! Measurements of the machine and its processes: CPU time, memory, disk and forced writes.

pub(crate) mod counters;
pub(crate) mod disk;
pub(crate) mod fdatasync;
pub(crate) mod probe;
pub(crate) mod syncs;
pub(crate) mod usage;
