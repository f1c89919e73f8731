//! The timeout of calls in tests. Crates that include `chromium.rs` include this file, too.

use std::time::Duration;

pub(crate) use unanimo_harness::wait_until_blocking as until;

/// Timeout of most waits in tests. Longer than a stall of the disk or the processor.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
