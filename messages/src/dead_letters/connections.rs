//! The connections for dead letters and clean-ups.

use crate::database::Database;
use crate::pool::Pool;

/// Each call uses a connection for a few statements only, so a few connections are enough.
const CONNECTIONS: usize = 4;

pub(crate) fn connections<D: Database>(database: D) -> Pool<D> {
    Pool::read_committed(database, CONNECTIONS)
}
