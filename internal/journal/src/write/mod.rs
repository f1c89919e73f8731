//! The write path: the queue of appended records, and the writer that makes them durable by group commit. A
//! record is acknowledged only after its forced write.

pub(crate) mod appender;
pub(crate) mod running_writer;
pub(crate) mod segment_allocator;
pub(crate) mod shared_state;
pub(crate) mod state;
pub(crate) mod truncations;
pub(crate) mod writer;
