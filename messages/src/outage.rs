//! Logs an outage once for each cause, and once more at its end.

use std::mem::take;
use std::sync::{Mutex, MutexGuard, PoisonError};

use unanimo_sql::BoxError;
use unanimo_sql::redact::redacted_chain;

use crate::causes::Causes;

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
        self.causes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
