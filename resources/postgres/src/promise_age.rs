//! The age of a promise, by the server's clock.

use std::time::Duration;

/// Age at which a promise counts as orphaned, because a healthy cluster decides earlier.
pub(crate) const ORPHAN_AGE: Duration = Duration::from_secs(2);

/// The SQL for the age of a timestamp column. A time in the future counts like one in the past: otherwise
/// orphaned promises would seem new for as long as the server's clock has stepped back.
pub(crate) fn age_seconds(column: &str) -> String {
    format!("abs(extract(epoch from now() - {column}))")
}
