//! The processes that share a journal, as a heartbeat lists them, and the fencing of silent processes: those
//! whose heartbeat is overdue and whose connection is idle.

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use unanimo_core::Generation;
use unanimo_participant::ResourceError;
use unanimo_participant::database::log_fencing;

use super::tables;
use crate::connections::kill::{kill_connection, list_connections};
use crate::names::{Incarnation, Names};

/// The row of a heartbeat connection. A process that has reconnected may have several.
pub(super) struct Process {
    pub(super) session: String,
    pub(super) address: String,
    pub(super) generation: Generation,
    pub(super) state: ProcessState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    /// The last heartbeat is recent, or the server hides the connection because it belongs to another user.
    Responding,
    /// The heartbeat is overdue because the server is still running it, as when its disk stalls.
    Blocked,
    /// The heartbeat is overdue, and its connection is idle.
    Silent { connection: u32 },
    /// The liveness lock is free.
    Disconnected,
}

impl Process {
    fn incarnation(&self) -> Option<Incarnation> {
        Incarnation::parse(self.session.split_once('/')?.0)
    }

    fn is_active(&self) -> bool {
        matches!(self.state, ProcessState::Responding | ProcessState::Blocked)
    }
}

pub(super) async fn list(connection: &mut Conn, names: &Names) -> Result<Vec<Process>, mysql_async::Error> {
    let parse = |(session, address, generation, holder, is_recent, is_idle)| Process {
        session,
        address,
        generation: Generation(generation),
        state: match (holder, is_recent, is_idle) {
            (None, ..) => ProcessState::Disconnected,
            (Some(_), true, _) => ProcessState::Responding,
            (Some(_), false, false) => ProcessState::Blocked,
            (Some(connection), false, true) => ProcessState::Silent { connection },
        },
    };
    connection.query_map(tables::processes(names), parse).await
}

/// Kills the connections of the silent processes. `connection` has listed them, and its liveness lock keeps
/// the generation alive.
pub(super) async fn fence_silent(
    connection: &mut Conn,
    names: &Names,
    processes: &[Process],
) -> Result<(), mysql_async::Error> {
    for process in processes {
        if let ProcessState::Silent {
            connection: heartbeat,
        } = process.state
            && let Some(incarnation) = process.incarnation()
            && !processes
                .iter()
                .any(|other| other.is_active() && other.incarnation() == Some(incarnation))
        {
            let killed = kill_process(connection, &names.locks_of(incarnation), heartbeat).await;
            log_fencing(&names.participant, &process.address, killed);
            // Deletes the row even if the server refuses the kill, because otherwise every heartbeat would
            // retry the kill. A process that resumes joins again.
            connection
                .query_drop(tables::leave(names, &process.session))
                .await?;
        }
    }
    Ok(())
}

/// Returns the number of connections. Kills the heartbeat connection last, so that another process can retry
/// an interrupted call.
async fn kill_process(connection: &mut Conn, locks: &str, heartbeat: u32) -> Result<usize, ResourceError> {
    let mut ids = list_connections(connection, locks).await?;
    ids.push(heartbeat);
    for &id in &ids {
        kill_connection(connection, id).await?;
    }
    Ok(ids.len())
}
