//! The format on disk: a directory of segment files, each a sequence of checksummed frames, and the scan that
//! finds their records.

pub(crate) mod file_names;
pub(crate) mod frame;
pub(crate) mod scan;
pub(crate) mod segment;
pub(crate) mod segment_directory;
pub(crate) mod segment_index;
