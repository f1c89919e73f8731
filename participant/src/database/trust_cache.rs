//! A TLS configuration that follows the system trust store, so that a server's change of CA needs no restart.

use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Minimum interval between two reads of the store, which has hundreds of files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// A driver's TLS configuration, with the time of the last read.
pub struct TrustCache<T>(Mutex<(T, Instant)>);

impl<T: Clone + Send + 'static> TrustCache<T> {
    /// Caches a configuration that was just loaded.
    pub fn new(config: T) -> Self {
        Self(Mutex::new((config, Instant::now())))
    }

    /// The configuration for a new connection. If a reload is due, `load` runs on a blocking thread, because the disk may stall. Concurrent
    /// callers get the previous configuration, and it stays in use after an error.
    pub async fn get<E: Display + Send + 'static>(
        &self,
        load: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> T {
        if self.claim_reload()
            && let Ok(loaded) = tokio::task::spawn_blocking(load).await
        {
            match loaded {
                Ok(config) => self.lock().0 = config,
                Err(error) => {
                    tracing::warn!(%error, "cannot reload the system trust store; keeping the previous certificates")
                }
            }
        }
        self.lock().0.clone()
    }

    fn claim_reload(&self) -> bool {
        let (_, read_at) = &mut *self.lock();
        let is_due = read_at.elapsed() >= RELOAD_INTERVAL;
        if is_due {
            *read_at = Instant::now();
        }
        is_due
    }

    fn lock(&self) -> MutexGuard<'_, (T, Instant)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_store_is_reloaded_every_five_seconds_and_an_error_changes_nothing() {
        let cache = TrustCache::new("a");
        for (pause, store, expected) in [
            (4, Ok("b"), "a"),
            (1, Ok("b"), "b"),
            (4, Ok("c"), "b"),
            (1, Err("empty"), "b"),
        ] {
            tokio::time::advance(Duration::from_secs(pause)).await;
            assert_eq!(cache.get(move || store).await, expected);
        }
    }
}
