//! Confirms that the synchronous standbys have a commit, for drivers that hide the server's warnings, such as
//! sqlx.
//!
//! After a cancelled wait for the standbys the server only warns, and reports success. So a durability
//! barrier follows the commit, on a connection of this library, which sees the warning. A server without
//! synchronous standbys needs no barrier and no extra round trip.

use std::sync::LazyLock;

use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::quoting::literal;

use crate::connections::failure::Failure;
use crate::journal::tables::RUN;
use crate::marks;
use crate::server::Server;

/// An SQL expression to select before a commit: the server's start time (`RUN`) and the commit's
/// `synchronous_commit` if the commit waits for standbys, otherwise null. None if the driver needs no
/// barrier.
pub(crate) fn probe<D: Driver>() -> Option<&'static str> {
    static PROBE: LazyLock<String> = LazyLock::new(|| {
        let level = "current_setting('synchronous_commit')";
        format!(
            "case when current_setting('synchronous_standby_names') <> '' and {level} <> 'local' then {RUN} || ' ' || {level} end"
        )
    });
    (!D::DETECTS_CANCELLED_WAITS).then(|| PROBE.as_str())
}

/// Waits until the standbys have the commit whose [`probe`] returned `probed`. After an error the commit's
/// outcome is unknown.
pub(crate) async fn wait(server: &Server, probed: Option<String>) -> Result<(), Failure> {
    let Some((run, level)) = probed.as_deref().and_then(|probed| probed.split_once(' ')) else {
        return Ok(());
    };
    // Uses the commit's level, because the service may have raised it above the default of this library's
    // connections.
    let (level, barrier) = (literal(level), marks::barrier());
    let barrier = format!("set local synchronous_commit = {level}; {barrier}; select {RUN}");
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
