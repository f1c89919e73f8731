//! Wall-clock time. No rule depends on its accuracy (R8).

use std::sync::Arc;

/// The wall clock, injected so that tests can move it (R8).
pub trait Clock: Send + Sync + 'static {
    /// Wall-clock time, which may jump in either direction.
    fn now(&self) -> unanimo_core::Timestamp;
}

/// Reads the operating system's wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl SystemClock {
    /// The system clock as a shared trait object.
    pub fn shared() -> Arc<dyn Clock> {
        Arc::new(Self)
    }
}

impl Clock for SystemClock {
    fn now(&self) -> unanimo_core::Timestamp {
        // A clock set before 1970 reads as 1970: no rule depends on it (R8).
        let since = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap_or_default();
        unanimo_core::Timestamp::from_unix_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}
