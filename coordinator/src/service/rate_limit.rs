//! Rate limit for calls: a token bucket (R14).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A token bucket that holds one second's worth of tokens. Its rate may change between calls.
pub(super) struct RateLimit {
    bucket: Mutex<Bucket>,
}

struct Bucket {
    tokens: f64,
    refilled: Instant,
}

/// The bucket is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RateLimitError {
    pub(super) per_second: u32,
    /// Time until the next token.
    pub(super) retry_after: Duration,
}

impl RateLimit {
    pub(super) fn new(per_second: u32) -> Self {
        let bucket = Bucket {
            tokens: f64::from(per_second),
            refilled: Instant::now(),
        };
        Self {
            bucket: Mutex::new(bucket),
        }
    }

    /// Refills the bucket at this rate, and takes a token.
    pub(super) fn take(&self, per_second: u32) -> Result<(), RateLimitError> {
        self.take_at(Instant::now(), per_second)
    }

    /// Takes up to `wanted` tokens for later use, and returns their number. Leaves half of the bucket to calls
    /// that need a token at once.
    pub(super) fn take_spare(&self, per_second: u32, wanted: u32) -> u32 {
        let mut bucket = self.bucket.lock();
        let taken = wanted.min((bucket.tokens - f64::from(per_second) / 2.0) as u32);
        bucket.tokens -= f64::from(taken);
        taken
    }

    fn take_at(&self, now: Instant, per_second: u32) -> Result<(), RateLimitError> {
        let rate = f64::from(per_second);
        let mut bucket = self.bucket.lock();
        // Concurrent callers may take the lock in a different order than they read the clock.
        let waited = now.saturating_duration_since(bucket.refilled);
        bucket.tokens = rate.min(bucket.tokens + rate * waited.as_secs_f64());
        bucket.refilled = bucket.refilled.max(now);
        if bucket.tokens >= 1.0 {
            bucket.tokens -= 1.0;
            return Ok(());
        }
        Err(RateLimitError {
            per_second,
            retry_after: Duration::from_secs_f64((1.0 - bucket.tokens) / rate),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_gets_the_tokens_of_one_second() {
        let limit = RateLimit::new(100);
        let start = Instant::now();
        let taken = |after: Duration| {
            let calls = (0..1000).filter(|_| limit.take_at(start + after, 100).is_ok());
            calls.count()
        };
        assert_eq!(taken(Duration::ZERO), 100);
        let exceeded = limit.take_at(start, 100).unwrap_err();
        assert_eq!(exceeded.per_second, 100);
        assert!(exceeded.retry_after <= Duration::from_millis(10), "{exceeded:?}");
        // 100 ms refill ten tokens; the extra 0.5 ms absorbs rounding errors.
        assert_eq!(taken(Duration::from_micros(100_500)), 10);
        assert_eq!(taken(Duration::ZERO), 0);
        assert_eq!(taken(Duration::from_secs(3600)), 100);
        // Raising the rate also raises the bucket's capacity.
        let much_later = start + Duration::from_secs(7200);
        let burst = (0..1000).filter(|_| limit.take_at(much_later, 300).is_ok());
        assert_eq!(burst.count(), 300);
    }
}
