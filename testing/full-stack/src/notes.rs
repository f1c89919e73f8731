//! The trace, counters and violations of a run.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Maximum number of recorded violations in a run.
const MAX_VIOLATIONS: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Violation {
    /// Its kind, such as `half_committed`.
    pub(crate) kind: String,
    /// The observation that breaks the invariant.
    pub(crate) what: String,
}

/// The trace, counters and violations of one run. A clone is another handle.
#[derive(Clone)]
pub(crate) struct Notes {
    shared: Arc<Mutex<NotesState>>,
}

struct NotesState {
    /// Whether the trace is printed during the run.
    print: bool,
    hash: Sha256,
    lines: u64,
    counters: BTreeMap<&'static str, u64>,
    violations: Vec<Violation>,
    /// The current simulated time.
    now: Duration,
}

impl Notes {
    pub(crate) fn new(print: bool) -> Self {
        let shared = NotesState {
            print,
            hash: Sha256::new(),
            lines: 0,
            counters: BTreeMap::new(),
            violations: Vec::new(),
            now: Duration::ZERO,
        };
        Self {
            shared: Arc::new(Mutex::new(shared)),
        }
    }

    pub(crate) fn set_now(&self, now: Duration) {
        self.lock().now = now;
    }

    /// The time since the start of the run.
    pub(crate) fn now(&self) -> Duration {
        self.lock().now
    }

    /// Adds a line to the trace.
    pub(crate) fn trace(&self, host: &str, what: impl AsRef<str>) {
        let now = self.now();
        let line = format!("{:>9.3} {host:<3} {}\n", now.as_secs_f64(), what.as_ref());
        let mut shared = self.lock();
        shared.hash.update(line.as_bytes());
        shared.lines += 1;
        if shared.print {
            print!("{line}");
        }
    }

    /// Adds data to the trace's hash only.
    pub(crate) fn add_to_hash(&self, bytes: &[u8]) {
        self.lock().hash.update(bytes);
    }

    pub(crate) fn count(&self, what: &'static str) {
        self.add(what, 1);
    }

    pub(crate) fn add(&self, what: &'static str, by: u64) {
        *self.lock().counters.entry(what).or_default() += by;
    }

    pub(crate) fn record_violation(&self, kind: &str, what: impl Into<String>) {
        let what = what.into();
        // Printed immediately, because the process may not reach its report.
        let _ = writeln!(io::stderr(), "{kind}: {what}");
        self.trace("!!", format!("{kind}: {what}"));
        let mut shared = self.lock();
        if shared.violations.len() < MAX_VIOLATIONS {
            let kind = kind.to_owned();
            shared.violations.push(Violation { kind, what });
        }
    }

    pub(crate) fn has_violations(&self) -> bool {
        !self.lock().violations.is_empty()
    }

    pub(crate) fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    pub(crate) fn counters(&self) -> BTreeMap<String, u64> {
        let shared = self.lock();
        let counters = shared.counters.iter();
        counters
            .map(|(name, count)| ((*name).to_owned(), *count))
            .collect()
    }

    /// The number of lines in the trace, and its hash.
    pub(crate) fn hash(&self) -> (u64, String) {
        let shared = self.lock();
        let hash = shared.hash.clone().finalize();
        let text = hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
        (shared.lines, text)
    }

    fn lock(&self) -> MutexGuard<'_, NotesState> {
        self.shared.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_changes_the_hash() {
        let hash = |lines: &[&str]| {
            let notes = Notes::new(false);
            for line in lines {
                notes.trace("c1", line);
            }
            notes.hash()
        };
        assert_eq!(hash(&["a", "b"]), hash(&["a", "b"]));
        assert_ne!(hash(&["a", "b"]), hash(&["b", "a"]));
        assert_eq!(hash(&["a", "b"]).0, 2);
    }
}
