//! Finds the connections of a process by their named locks, and kills them.

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use unanimo_core::error_chain;
use unanimo_participant::ResourceError;

use super::deadline::{unavailable, with_timeout};
use super::failure::code;
use crate::names::lock_numbers;

/// The server's error code for a `KILL` of an unknown connection id.
const NO_CONNECTION: u16 = 1094;

/// The ids of the pooled connections whose locks have this prefix. The server releases a lock only after the
/// connection's rollback.
pub(crate) async fn list_connections(connection: &mut Conn, prefix: &str) -> Result<Vec<u32>, ResourceError> {
    let holder = format!("is_used_lock(concat('{prefix}', number - 1))");
    let list = format!(
        "select distinct {holder} from {} where {holder} is not null",
        lock_numbers()
    );
    let found: Vec<Option<u32>> = with_timeout(connection.query(list)).await?.map_err(unavailable)?;
    Ok(found.into_iter().flatten().collect())
}

/// Kills a connection, without waiting for its rollback. The id must have been read through `connection`,
/// because a restarted server reuses ids.
pub(crate) async fn kill_connection(connection: &mut Conn, id: u32) -> Result<(), ResourceError> {
    match with_timeout(connection.query_drop(format!("kill {id}"))).await? {
        Err(error) if code(&error) != Some(NO_CONNECTION) => Err(unavailable(format!(
            "cannot kill connection {id} of this participant: {}. If the database user has changed, it needs the privilege \
             CONNECTION ADMIN",
            error_chain(&error)
        ))),
        _ => Ok(()),
    }
}
