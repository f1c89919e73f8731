//! Polling for events in other processes.

use std::time::{Duration, Instant};

/// Timeout of most waits in tests. Longer than a stall of the disk or the processor.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until the condition holds, or fails the test.
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    // Longer than `TIMEOUT`, because a polled command takes a minute to time out if the leader fails during
    // the call.
    let deadline = Instant::now() + TIMEOUT * 3;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
