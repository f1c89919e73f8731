//! The tests that PostgreSQL and MariaDB share, and that do not depend on the driver. The adapters for sqlx
//! leave them out.
//!
//! Besides its `dialect`, a test program supplies a module `admin`: its own servers, the library's tables and
//! metrics, and what an administrator does to them.

mod all_rules;
pub(crate) mod answers;
mod batch_rules;
mod bindings;
pub(crate) mod contention;
mod crashes;
pub(crate) mod fencing;
mod hot_rows;
pub(crate) mod journal;
mod logged_faults;
pub(crate) mod metrics;
mod overload;
pub(crate) mod processes;
mod promise_rules;
mod promises;
mod reads_after_commit;
pub(crate) mod reserving_processes;
mod settings;
pub(crate) mod sweeps;

use std::time::Duration;

use tokio::time::{advance, pause, resume};
use unanimo_harness::Proxy;

use crate::admin::PREPARES_WITHOUT_FOLDER;

/// How a service keeps its promises.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Prepared,
    Reserved,
}

impl Kind {
    /// The kinds that work with the journal in the database.
    pub(crate) const WITHOUT_FOLDER: &[Self] = match PREPARES_WITHOUT_FOLDER {
        true => &[Self::Prepared, Self::Reserved],
        false => &[Self::Reserved],
    };

    /// A name for the world of a test that runs with each kind.
    pub(crate) fn name(self, test: &str) -> String {
        format!("{test}_{self:?}").to_lowercase()
    }
}

/// Makes the open connections stop answering without a reset, as when a server's machine fails and another
/// one takes its name. Then advances the clock by a minute, which needs a runtime with one thread.
pub(crate) async fn silence_for_a_minute(proxy: &Proxy) {
    proxy.silence_clients();
    pause();
    advance(Duration::from_secs(60)).await;
    resume();
}
