//! Exponential backoff between calls to a participant.

use std::time::Duration;

use unanimo_core::participant::Backoff;

const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
/// Short, because a restarted participant holds its locks until it gets the decision, and other transactions
/// wait for those locks.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// A new backoff, whose initial delay applies after the first failed call.
pub(super) fn call_backoff() -> Backoff {
    Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF)
}
