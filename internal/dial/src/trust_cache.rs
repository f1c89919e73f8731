//! A TLS configuration that follows the system trust store, so that a server's change of CA needs no restart.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

/// Minimum interval between two reads of the store, which has hundreds of files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum wait of a login for a reload, because the disk may stall. Without any wait, a rare login would use
/// a store that is days old.
const RELOAD_WAIT: Duration = Duration::from_millis(100);

/// A driver's TLS configuration. Clones share it.
#[derive(Clone)]
pub struct TrustCache<T>(Arc<Mutex<CachedConfig<T>>>);

struct CachedConfig<T> {
    config: T,
    /// None during a reload, so that a stalled disk blocks only one thread.
    next_reload: Option<Instant>,
}

impl<T: Clone + Send + 'static> TrustCache<T> {
    /// Caches a configuration that was just loaded.
    pub fn new(config: T) -> Self {
        let next_reload = Some(Instant::now() + RELOAD_INTERVAL);
        Self(Arc::new(Mutex::new(CachedConfig { config, next_reload })))
    }

    /// The configuration for a new connection. If a reload is due, `load` runs on a blocking thread, with the
    /// previous configuration. The previous configuration stays in use during a slow reload, and after an
    /// error.
    pub async fn get<E: Display>(&self, load: impl FnOnce(T) -> Result<T, E> + Send + 'static) -> T {
        if let Some(previous) = self.claim_reload() {
            let cache = self.clone();
            let reload = spawn_blocking(move || cache.finish_reload(load(previous)));
            let _ = timeout(RELOAD_WAIT, reload).await;
        }
        self.lock().config.clone()
    }

    fn claim_reload(&self) -> Option<T> {
        let mut cached = self.lock();
        cached.next_reload.take_if(|due| *due <= Instant::now())?;
        Some(cached.config.clone())
    }

    fn finish_reload(&self, loaded: Result<T, impl Display>) {
        match loaded {
            Ok(config) => self.lock().config = config,
            Err(error) => {
                tracing::warn!(%error, "cannot reload the system trust store; keeping the previous certificates")
            }
        }
        self.lock().next_reload = Some(Instant::now() + RELOAD_INTERVAL);
    }

    fn lock(&self) -> MutexGuard<'_, CachedConfig<T>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::mpsc;

    use futures::FutureExt as _;
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_store_is_reloaded_every_five_seconds_and_an_error_changes_nothing() {
        let cache = TrustCache::new("a");
        for (pause, store, expected) in [
            (4, Ok("b"), "a"),
            (1, Ok("b"), "b"),
            (4, Ok("c"), "b"),
            (1, Err("empty"), "b"),
            (5, Ok("c"), "c"),
        ] {
            advance(Duration::from_secs(pause)).await;
            assert_eq!(cache.get(move |_| store).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reload_blocks_no_login_and_takes_effect_later() {
        let (cache, (disk, read)) = (TrustCache::new("old"), mpsc::channel());
        let later_login = || cache.get(|_| Ok::<_, Infallible>("second reload")).now_or_never();
        advance(RELOAD_INTERVAL).await;
        let mut login = Box::pin(cache.get(move |_| read.recv()));
        assert_eq!(login.as_mut().now_or_never(), None);
        advance(2 * RELOAD_INTERVAL).await;
        assert_eq!((login.now_or_never(), later_login()), (Some("old"), Some("old")));
        disk.send("new").unwrap();
        // A paused clock auto-advances only after all blocking tasks have ended.
        sleep(RELOAD_WAIT).await;
        assert_eq!(later_login(), Some("new"));
    }
}
