//! A part of the page's data that may take long to read, and so must not hold up the rest.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

/// How long a collection waits for a read that it has started.
const WAIT: Duration = Duration::from_millis(200);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// An older result is not shown, for example when a page is opened after hours.
const MAX_AGE: Duration = Duration::from_secs(25);

type Reading = Result<Value, String>;

/// The latest result of a read that runs in the background. Times are those at which a read began.
#[derive(Default)]
pub(super) struct Section {
    latest: Option<(Instant, Reading)>,
    running: Option<(Instant, AbortOnDropHandle<Reading>)>,
}

impl Section {
    /// Runs `read` unless an earlier one is still running, or is younger than `interval`. Returns the latest
    /// `items` or `error` with its age, or null if there is none.
    pub(super) async fn refresh(
        &mut self,
        interval: Duration,
        read: impl Future<Output = Reading> + Send + 'static,
    ) -> Value {
        self.take_result(Duration::ZERO).await;
        let is_due = self
            .latest
            .as_ref()
            .is_none_or(|(at, _)| at.elapsed() >= interval);
        if is_due && self.running.is_none() {
            let bounded = async {
                let timed_out = |_| Err(format!("timed out after {READ_TIMEOUT:?}"));
                timeout(READ_TIMEOUT, read).await.unwrap_or_else(timed_out)
            };
            self.running = Some((Instant::now(), AbortOnDropHandle::new(tokio::spawn(bounded))));
            self.take_result(WAIT).await;
        }
        match self.latest.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE) {
            Some((at, Ok(items))) => json!({ "items": items, "age_ms": at.elapsed().as_millis() }),
            Some((_, Err(error))) => json!({ "error": error }),
            None => Value::Null,
        }
    }

    async fn take_result(&mut self, wait: Duration) {
        if let Some((at, task)) = &mut self.running
            && let Ok(ended) = timeout(wait, task).await
        {
            self.latest = Some((*at, ended.unwrap_or_else(|error| Err(error.to_string()))));
            self.running = None;
        }
    }
}
