//! Ends the server sessions of crashed processes and interrupted calls.
//!
//! Such a session may keep rows locked, or still complete a statement whose caller has given up. Every pooled
//! connection takes a named lock, by which another connection finds it and kills it.

use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use tokio::time::{Instant, sleep};
use unanimo_core::error_chain;
use unanimo_participant::ResourceError;

use super::closing::{CLOSE_TIMEOUT, DETACH_DELAY, list_open};
use super::failure::{TIMEOUT, code, unavailable, with_timeout};
use crate::names::{Names, lock_numbers};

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

/// Kills one connection, or all of the participant's connections, and waits until the server has rolled back
/// their transactions. `connection` must belong to no pool, or it would kill itself.
pub(crate) async fn end_connections(
    mut connection: Conn,
    names: &Names,
    only: Option<u32>,
) -> Result<(), ResourceError> {
    // The timeout allows for a slow disk, because a connection that is committing ends only after its fsync.
    let deadline = Instant::now() + TIMEOUT;
    let mut killed = Vec::new();
    loop {
        let mut left = list_connections(&mut connection, &names.locks()).await?;
        left.retain(|id| only.is_none_or(|only| only == *id));
        if left.is_empty() {
            let ended = only.map_or(killed, |only| vec![only]);
            wait_until_closed(&mut connection, &ended).await?;
            // Ignores a failed disconnect, because the socket closes either way.
            let _ = connection.disconnect().await;
            // Waits for the second step of the detach (see the `closing` module), because the ended
            // connections may have prepared XA branches.
            sleep(DETACH_DELAY).await;
            return Ok(());
        }
        for id in left {
            if !killed.contains(&id) {
                kill_connection(&mut connection, id).await?;
                killed.push(id);
            }
        }
        if Instant::now() > deadline {
            return Err(unavailable(format!(
                "this participant's killed connections are still open on the server: {killed:?}"
            )));
        }
        sleep(Duration::from_millis(1)).await;
    }
}

/// Waits until the server has closed these connections, which it does after it has released their locks. A
/// timeout is not an error, because after a restart of the server other connections may reuse the ids.
async fn wait_until_closed(connection: &mut Conn, ended: &[u32]) -> Result<(), ResourceError> {
    if ended.is_empty() {
        return Ok(());
    }
    let list = list_open(ended);
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    loop {
        let open: Vec<u32> = with_timeout(connection.query(list.as_str()))
            .await?
            .map_err(unavailable)?;
        if open.is_empty() || Instant::now() > deadline {
            return Ok(());
        }
        sleep(Duration::from_millis(1)).await;
    }
}
