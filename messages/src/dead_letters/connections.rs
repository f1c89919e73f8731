//! The connections for dead letters and clean-ups.

use unanimo_sql::{Database, DatabasePool, Schema};

/// Each call uses a connection for a few statements only, so a few connections are enough.
const CONNECTIONS: usize = 4;

/// Checks no table, because an operator's role may have fewer privileges than a consumer's.
pub(crate) fn connections<D: Database>(database: D) -> DatabasePool<D> {
    checked_connections(database, &[])
}

/// Connections that work only once these tables have passed their check.
pub(super) fn checked_connections<D: Database>(
    database: D,
    tables: &'static [&'static Schema],
) -> DatabasePool<D> {
    DatabasePool::read_committed(database, CONNECTIONS, tables)
}
