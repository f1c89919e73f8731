//! The connections for dead letters and clean-ups.

use unanimo_sql::{Database, DatabasePool};

/// Each call uses a connection for a few statements only, so a few connections are enough.
const CONNECTIONS: usize = 4;

pub(crate) fn connections<D: Database>(database: D) -> DatabasePool<D> {
    DatabasePool::read_committed(database, CONNECTIONS)
}
