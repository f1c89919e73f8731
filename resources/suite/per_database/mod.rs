//! Scenarios and helpers that the tests of PostgreSQL and of MariaDB share. They do not depend on the driver,
//! so the adapters for sqlx leave them out.

pub(crate) mod answers;
mod batch_rules;
pub(crate) mod binding_rules;
pub(crate) mod contention;
pub(crate) mod metrics;
pub(crate) mod promise_rules;
pub(crate) mod reader;

use std::time::Duration;

use tokio::time::{advance, pause, resume};
use unanimo_harness::Proxy;

/// Makes the open connections stop answering without a reset, as when a server's machine fails and another
/// one takes its name. Then advances the clock by a minute, which needs a runtime with one thread.
pub(crate) async fn silence_for_a_minute(proxy: &Proxy) {
    proxy.silence_clients();
    pause();
    advance(Duration::from_secs(60)).await;
    resume();
}
