//! The fatal error of a journal (fail stop).

use std::io;
use std::sync::Arc;

/// A disk operation has failed. If the journal was open, it accepts no further appends (R10), and the process
/// must stop serving.
///
/// A record whose callback receives this error may or may not be in the journal after recovery. The journal
/// does not retry: after a failed sync, the kernel may report success for a second one although it has
/// dropped the data.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the {journal} could not {operation} {file}: {source}")]
pub struct JournalFailure {
    journal: &'static str,
    operation: &'static str,
    file: String,
    source: Arc<io::Error>,
}

impl JournalFailure {
    pub(crate) fn new(
        journal: &'static str,
        operation: &'static str,
        file: &str,
        source: io::Error,
    ) -> JournalFailure {
        JournalFailure {
            journal,
            operation,
            file: file.to_string(),
            source: Arc::new(source),
        }
    }

    /// The operation that failed: `write`, `sync`, `create`, ...
    pub fn operation(&self) -> &'static str {
        self.operation
    }

    /// The name of the file on which the operation failed.
    pub fn file(&self) -> &str {
        &self.file
    }

    /// The kind of the operating system's error.
    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }

    /// The operating system's error number, if there is one.
    pub fn raw_os_error(&self) -> Option<i32> {
        self.source.raw_os_error()
    }
}
