//! Confirms that the synchronous standbys have a commit, for drivers that hide the server's warnings, such as sqlx.
//!
//! After a cancelled wait for the standbys the server only warns, and reports success. So a durability barrier follows the commit, on a
//! connection of this library, which sees the warning. A server without synchronous standbys needs no barrier and no extra round trip.

use crate::connections::connection::column;
use crate::connections::driver::Driver;
use crate::connections::failure::Failure;
use crate::journal::tables::RUN;
use crate::marks;
use crate::server::Server;

/// An SQL expression to select before a commit: the server's start time (`RUN`) if the commit waits for standbys, otherwise null. None if
/// the driver needs no barrier.
pub(crate) fn probe<D: Driver>() -> Option<String> {
    let waits = "current_setting('synchronous_standby_names') <> '' and current_setting('synchronous_commit') <> 'local'";
    (!D::DETECTS_CANCELLED_WAITS).then(|| format!("case when {waits} then {RUN} end"))
}

/// Waits until the standbys have the commit whose [`probe`] returned `run`. After an error the commit's outcome is unknown.
pub(crate) async fn wait(server: &Server, run: Option<String>) -> Result<(), Failure> {
    let Some(run) = run.filter(|run| !run.is_empty()) else {
        return Ok(());
    };
    let barrier = format!("{}; select {RUN}", marks::barrier());
    // Boxed to keep the future of each commit small.
    let rows = Box::pin(server.rows(&barrier)).await;
    let rows = rows.map_err(|error| Failure::Unavailable(error.into()))?;
    // A barrier on a promoted standby proves nothing about a commit on the old primary.
    if column(rows.last(), 0) != run {
        let error = "the server restarted or failed over during a commit; outcome unknown";
        return Err(Failure::Unavailable(error.into()));
    }
    Ok(())
}
