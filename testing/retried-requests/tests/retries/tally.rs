//! Counts what has happened, so that a run can wait for an event, and fail if one is missing.

use std::collections::BTreeMap;
use std::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct Tally(Mutex<BTreeMap<String, usize>>);

impl Tally {
    pub(crate) fn add(&self, event: &str) {
        *self.0.lock().unwrap().entry(event.to_owned()).or_default() += 1;
    }

    pub(crate) fn count(&self, event: &str) -> usize {
        self.0.lock().unwrap().get(event).copied().unwrap_or(0)
    }

    #[track_caller]
    pub(crate) fn assert_seen(&self, events: &[&str]) {
        for event in events {
            assert!(self.count(event) > 0, "{event:?} never happened: {self:?}");
        }
    }
}
