//! Heartbeats, on the connection that holds the liveness lock of this process. The first heartbeat begins or
//! joins a generation.

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use unanimo_core::table::Witness;
use unanimo_core::{Generation, Position};
use unanimo_participant::database::LocalHealth;
use unanimo_participant::shared_journal::SharedState;
use unanimo_sql::BoxError;
use unanimo_sql::mariadb::target::Target;

use super::processes::{self, ProcessState};
use super::{JournalView, tables};
use crate::names::Names;

/// With read committed each statement sees the latest commits, even after it has waited for a lock. The
/// connection has to outlast the interval between heartbeats, because closing it releases the liveness lock,
/// which may end the generation.
const SETTINGS: &str = "set autocommit = 1, innodb_lock_wait_timeout = 10, \
     wait_timeout = cast(greatest(@@wait_timeout, 60) as unsigned); set session transaction isolation level read committed";

/// So many generations do not end during one connection unless another process is blind to its lock.
const SUSPICIOUS_GENERATIONS: u32 = 3;

pub(super) struct HeartbeatConnection {
    connection: Conn,
    /// The session id: the incarnation of this process, and a random number for this connection.
    session: String,
    health: LocalHealth,
    /// How often this connection has found the current generation without a live process.
    ended_generations: u32,
}

impl JournalView {
    /// Sends a heartbeat, fences silent processes, and reads the state that all processes share. Begins a
    /// generation if the latest one has no live process.
    pub(crate) async fn read_shared_state(
        &self,
        target: &Target,
        names: &Names,
        address: &str,
    ) -> Result<SharedState, BoxError> {
        let mut heartbeat = self.heartbeat.lock().await;
        // The connection is put back only after a success, so that a failure closes it.
        let known = heartbeat.take().filter(|_| self.liveness().is_some());
        let (connection, shared_state) = send_heartbeat(known, target, names, address).await?;
        let lock = format!("{}{}", names.processes(), connection.session);
        self.set_liveness(lock, &shared_state);
        *heartbeat = Some(connection);
        Ok(shared_state)
    }

    /// Removes this process from the generation, and releases its liveness lock.
    pub(crate) async fn leave(&self, names: &Names) -> Result<(), BoxError> {
        if let Some(mut heartbeat) = self.heartbeat.lock().await.take() {
            let leave = tables::leave(names, &heartbeat.session);
            heartbeat.connection.query_drop(leave).await?;
        }
        Ok(())
    }
}

async fn send_heartbeat(
    known: Option<HeartbeatConnection>,
    target: &Target,
    names: &Names,
    address: &str,
) -> Result<(HeartbeatConnection, SharedState), BoxError> {
    if let Some(mut heartbeat) = known {
        // On an error, falls through to open a new connection, because the server may have restarted.
        if let Ok(shared_state) = heartbeat.read_shared_state(names, address).await {
            return Ok((heartbeat, shared_state));
        }
    }
    let mut connection = target.connect().await?;
    let session = format!("{}/{:08x}", names.incarnation, rand::random::<u32>());
    let lock = format!("{SETTINGS}; do get_lock('{}{session}', 0)", names.processes());
    connection.query_drop(lock).await?;
    let mut heartbeat = HeartbeatConnection {
        connection,
        session,
        health: LocalHealth::default(),
        ended_generations: 0,
    };
    let shared_state = heartbeat.read_shared_state(names, address).await?;
    Ok((heartbeat, shared_state))
}

impl HeartbeatConnection {
    /// A new connection may find an ended generation. Afterwards its own lock keeps the generation alive, for
    /// all processes that see the lock. Processes on different nodes of Galera take each other for dead, and
    /// begin generations in turn.
    fn note_ended_generation(&mut self, names: &Names) {
        self.ended_generations = self.ended_generations.saturating_add(1);
        if self.ended_generations == SUSPICIOUS_GENERATIONS {
            tracing::error!(
                participant = %names.participant,
                "another process of this participant shares its tables, but not its named locks, as on another node of a cluster \
                 (Galera, group replication): connect all processes to the same node"
            );
        }
    }

    async fn read_shared_state(
        &mut self,
        names: &Names,
        address: &str,
    ) -> Result<SharedState, mysql_async::Error> {
        type ParticipantRow = (u64, u64, bool, Option<String>, Option<String>);
        loop {
            let journal: Option<ParticipantRow> = self.connection.query_first(tables::journal(names)).await?;
            let Some((known, position, is_confirmed, identity, closed)) = journal else {
                self.connection.query_drop(tables::create_journal(names)).await?;
                continue;
            };
            let all = processes::list(&mut self.connection, names).await?;
            let may_fence = self.health.note_heartbeat();
            let (dead, alive): (Vec<_>, Vec<_>) = all
                .into_iter()
                .partition(|process| process.state == ProcessState::Disconnected);
            let generation = Generation(known);
            let have_joined = alive
                .iter()
                .filter(|process| process.generation == generation && known > 0);
            let joined: Vec<&str> = have_joined.map(|process| process.session.as_str()).collect();
            if joined.is_empty() {
                self.note_ended_generation(names);
                let next = generation.next(rand::random());
                let join = tables::join(names, &self.session, address, next);
                let begin = tables::begin_generation(names, generation, next, &join);
                self.connection.query_drop(begin).await?;
                continue;
            }
            if !joined.contains(&self.session.as_str()) {
                let join = tables::join(names, &self.session, address, generation);
                self.connection.query_drop(join).await?;
                continue;
            }
            if may_fence {
                processes::fence_silent(&mut self.connection, names, &alive).await?;
            }
            for process in dead {
                let leave = tables::leave(names, &process.session);
                self.connection.query_drop(leave).await?;
            }
            let responding = alive.into_iter().filter(|process| {
                process.state == ProcessState::Responding || process.session == self.session
            });
            let mut addresses: Vec<String> = responding.map(|process| process.address).collect();
            addresses.sort();
            return Ok(SharedState {
                witness: Witness {
                    generation,
                    position: Position(position),
                },
                is_confirmed,
                identity: identity.and_then(|identity| identity.parse().ok()),
                closed: closed.and_then(|closed| closed.parse().ok()),
                addresses,
            });
        }
    }
}
