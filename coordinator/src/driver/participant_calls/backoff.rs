//! Exponential backoff between calls to a participant.

use std::time::Duration;

use unanimo_core::participant::Backoff;

const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
/// Short, because other transactions wait for the locks of a participant that restarts.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// A new backoff. Its initial delay follows the first failed call.
pub(super) fn call_backoff() -> Backoff {
    Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF)
}
