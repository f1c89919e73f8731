//! Limits of the options that subscriptions share.

use std::time::Duration;

use tokio::sync::Semaphore;

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// The option `prefetch`, clamped to a capacity that a channel accepts. Zero would stall a subscription, or
/// mean no limit to its broker.
pub fn prefetch_limit(prefetch: usize) -> usize {
    prefetch.clamp(1, Semaphore::MAX_PERMITS)
}

/// The option `redeliver_after`, clamped to between a second and a year. The minimum bounds the rate at which
/// a subscriber extends its deadlines. The maximum fits a signed 64-bit number of nanoseconds: after an
/// overflow NATS redelivers continuously.
pub fn redelivery_time(redeliver_after: Duration) -> Duration {
    redeliver_after.clamp(Duration::from_secs(1), YEAR)
}
