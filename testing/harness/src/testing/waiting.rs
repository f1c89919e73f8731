//! Waiting for a condition that another task or process brings about.
//!
//! Tests share slow machines, where the disk or the processor may stall for many seconds. So a test does not
//! sleep for as long as something should take. It polls, and gives up only after [`PATIENCE`], with a panic
//! that names the condition and the line of the test.

use std::fmt::Debug;
use std::panic::Location;
use std::time::{Duration, Instant};

/// How long a test waits for anything. It outlasts a stalled disk, and a polled command that takes a minute
/// to time out because the leader failed during the call.
///
/// The polling functions measure it in real time, and pause between polls on tokio's clock. Under a paused
/// clock they therefore let virtual time pass, but set no limit to it. They do not interrupt a poll that
/// hangs.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// Polls until the condition holds. Panics after [`PATIENCE`].
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> bool) -> impl Future<Output = ()> {
    let wait = Wait::begin(what);
    async move {
        while !holds().await {
            tokio::time::sleep(wait.next_pause(None)).await;
        }
    }
}

/// Polls until there is a value, and returns it. Panics after [`PATIENCE`].
#[track_caller]
pub fn eventually<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> impl Future<Output = T> {
    let wait = Wait::begin(what);
    async move {
        loop {
            if let Some(value) = poll().await {
                return value;
            }
            tokio::time::sleep(wait.next_pause(None)).await;
        }
    }
}

/// Repeats an attempt until it succeeds, and returns its value. Panics with the last error after
/// [`PATIENCE`].
#[track_caller]
pub fn retry_until_ok<T, E: Debug>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> impl Future<Output = T> {
    let wait = Wait::begin(what);
    async move {
        loop {
            let pause = match attempt().await {
                Ok(value) => return value,
                Err(error) => wait.next_pause(Some(&error)),
            };
            tokio::time::sleep(pause).await;
        }
    }
}

/// Like [`wait_until`], and blocks the thread.
#[track_caller]
pub fn wait_until_blocking(what: &str, mut holds: impl FnMut() -> bool) {
    eventually_blocking(what, || holds().then_some(()));
}

/// Like [`eventually`], and blocks the thread.
#[track_caller]
pub fn eventually_blocking<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let wait = Wait::begin(what);
    loop {
        if let Some(value) = poll() {
            return value;
        }
        std::thread::sleep(wait.next_pause(None));
    }
}

/// Awaits a future, and panics after [`PATIENCE`] on tokio's clock. A paused clock jumps there at once if the
/// future waits for real IO.
#[track_caller]
pub fn within_patience<F: IntoFuture>(what: &str, future: F) -> impl Future<Output = F::Output> {
    let wait = Wait::begin(what);
    async move {
        let outcome = tokio::time::timeout(PATIENCE, future).await;
        outcome.unwrap_or_else(|_| wait.fail(None))
    }
}

/// A wait in progress.
struct Wait<'a> {
    what: &'a str,
    /// A panic in a future would otherwise name only this file.
    caller: &'static Location<'static>,
    begun: Instant,
}

impl<'a> Wait<'a> {
    #[track_caller]
    fn begin(what: &'a str) -> Self {
        Self {
            what,
            caller: Location::caller(),
            begun: Instant::now(),
        }
    }

    /// The pause before the next poll. It grows, because many polls query a database or start a program.
    fn next_pause(&self, error: Option<&dyn Debug>) -> Duration {
        let elapsed = self.begun.elapsed();
        if elapsed >= PATIENCE {
            self.fail(error);
        }
        (elapsed / 10).clamp(Duration::from_millis(2), Duration::from_millis(50))
    }

    fn fail(&self, error: Option<&dyn Debug>) -> ! {
        let Self { what, caller, .. } = self;
        let error = error.map(|error| format!("; last error: {error:?}"));
        panic!(
            "timed out after {PATIENCE:?} at {caller}, waiting for: {what}{}",
            error.unwrap_or_default()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_paused_clock_advances_and_does_not_use_up_the_patience() {
        let begun = tokio::time::Instant::now();
        let mut polls = 0;
        let third = eventually("the third poll", async || {
            tokio::time::advance(PATIENCE).await;
            polls += 1;
            (polls == 3).then_some(polls)
        });
        assert_eq!(third.await, 3);
        assert!(begun.elapsed() > 3 * PATIENCE);
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "waiting for: the impossible")]
    async fn a_timeout_names_the_condition() {
        within_patience("the impossible", std::future::pending::<()>()).await;
    }
}
