//! What a node's process needs beyond `unanimo-program`: the space on its disk, and the export of spans.

mod disk_space;
mod span_export;

pub(crate) use disk_space::{DiskSpace, DiskSpaceReader};
pub use span_export::SpanExport;
