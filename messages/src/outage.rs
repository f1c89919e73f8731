//! Logs an outage once for each of its causes, and once more at its end.
//!
//! An outage may last for hours, and its cause may change meanwhile: first the broker is away, then it lacks
//! the queue. Each cause has a remedy of its own, so a rate limit would either repeat the first cause or hide
//! the second.

use std::mem::take;

use parking_lot::{Mutex, MutexGuard};
use unanimo_sql::BoxError;
use unanimo_sql::redact::redacted_chain;

pub(crate) struct Outage {
    consumer: String,
    /// The text of the log line: the failure, and its consequence or remedy.
    event: &'static str,
    /// The logged causes of the current outage; empty if there is no outage.
    causes: Mutex<Causes>,
}

impl Outage {
    pub(crate) fn new(consumer: &str, event: &'static str) -> Self {
        Self {
            consumer: consumer.to_owned(),
            event,
            causes: Mutex::default(),
        }
    }

    pub(crate) fn is_ongoing(&self) -> bool {
        !self.causes().is_empty()
    }

    /// Evaluates the result of a call, and logs a new cause or the end of the outage.
    pub(crate) fn note<T>(&self, result: Result<T, BoxError>) -> Option<T> {
        let consumer = &self.consumer;
        match result {
            Ok(value) => {
                if !take(&mut *self.causes()).is_empty() {
                    tracing::info!(%consumer, "resolved: {}", self.event);
                }
                Some(value)
            }
            Err(error) => {
                let error = redacted_chain(&*error);
                if self.causes().add(&error) {
                    tracing::warn!(%consumer, %error, "{}", self.event);
                }
                None
            }
        }
    }

    fn causes(&self) -> MutexGuard<'_, Causes> {
        self.causes.lock()
    }
}

/// Maximum causes of an outage that are logged. Some errors have a different text each time.
const MAX_CAUSES: usize = 16;

/// The logged causes of an outage.
#[derive(Debug, Default)]
pub(crate) struct Causes(Vec<String>);

impl Causes {
    /// Whether a cause still has to be logged.
    pub(crate) fn needs_logging(&self, cause: &str) -> bool {
        self.0.len() < MAX_CAUSES && !self.0.iter().any(|known| known == cause)
    }

    /// Adds a cause. True if the caller has to log it.
    pub(crate) fn add(&mut self, cause: &str) -> bool {
        let is_new = self.needs_logging(cause);
        if is_new {
            self.0.push(cause.to_owned());
        }
        is_new
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_deduplicated_and_bounded() {
        let mut causes = Causes::default();
        assert!(causes.is_empty());
        let logged = ["away", "away", "no queue", "away"].map(|cause| causes.add(cause));
        assert_eq!(logged, [true, false, true, false]);
        let others = (0..1000).filter(|number: &u32| causes.add(&number.to_string()));
        assert_eq!(others.count(), MAX_CAUSES - 2);
    }
}
