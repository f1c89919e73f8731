//! A dummy timer that fires every second while requests arrive, to avoid needless thread wakeups.
//!
//! tokio wakes its IO driver thread whenever a new timer expires before all existing ones. In an otherwise idle process the timeouts of
//! each request would be the earliest timers, and would wake idle threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::time::sleep;

/// Shorter than the default timeouts of a request.
const PERIOD: Duration = Duration::from_secs(1);

/// No task runs the timer.
const STOPPED: u8 = 0;
/// No request has arrived since this period began.
const IDLE: u8 = 1;
const USED: u8 = 2;

#[derive(Clone, Default)]
pub(crate) struct EarlyTimer(Arc<AtomicU8>);

impl EarlyTimer {
    /// Keeps the timer running for this period and the next one.
    pub(crate) fn keep(&self) {
        // Loads first: usually another request has already stored `USED`, and skipping the write keeps the cache line shared.
        if self.0.load(Ordering::Relaxed) == USED || self.0.swap(USED, Ordering::Relaxed) != STOPPED {
            return;
        }
        let state = Arc::clone(&self.0);
        tokio::spawn(async move {
            loop {
                sleep(PERIOD).await;
                let next = |state| Some(if state == USED { IDLE } else { STOPPED });
                if state.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next) != Ok(USED) {
                    return;
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_timer_ends_after_a_period_without_requests() {
        let timer = EarlyTimer::default();
        let state = || timer.0.load(Ordering::Relaxed);
        timer.keep();
        sleep(PERIOD * 3 / 2).await;
        assert_eq!(state(), IDLE);
        timer.keep();
        sleep(PERIOD).await;
        assert_eq!(state(), IDLE);
        sleep(PERIOD).await;
        assert_eq!(state(), STOPPED);
        timer.keep();
        sleep(PERIOD * 3 / 2).await;
        assert_eq!(state(), IDLE);
    }
}
